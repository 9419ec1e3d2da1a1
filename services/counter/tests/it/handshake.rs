//! Tests of the commands that Redis clients send when they connect, and those of tools. Each reply
//! is byte for byte that of Redis 7, unless its comment says otherwise. `tests/clients` runs the
//! clients themselves.

use test_support::counters::Cluster;

use crate::counter::raw;

/// Sends inline commands over one connection, and returns the replies without that to the last one,
/// `QUIT`.
fn replies(cluster: &Cluster, commands: &str) -> String {
    let lines = commands.replace(" ; ", "\r\n");
    let all = raw(cluster, 1, format!("{lines}\r\nQUIT\r\n").as_bytes());
    let ended = all.strip_suffix("+OK\r\n").map(str::to_owned);
    ended.unwrap_or_else(|| panic!("{commands}: QUIT was not answered: {all}"))
}

#[test]
fn a_handshake_is_answered_as_by_redis() {
    let cluster = Cluster::start(1);
    for (commands, expected) in [
        ("CLIENT SETINFO LIB-NAME jedis", "+OK\r\n"),
        ("CLIENT SETINFO lib-ver 8.0.2", "+OK\r\n"),
        (
            "CLIENT SETINFO lib-ver '8 0'",
            "-ERR lib-ver cannot contain spaces, newlines or special characters.\r\n",
        ),
        (
            "CLIENT SETINFO name a",
            "-ERR Unrecognized option 'name'\r\n",
        ),
        ("CLIENT NO-EVICT on", "+OK\r\n"),
        ("CLIENT NO-TOUCH maybe", "-ERR syntax error\r\n"),
        // Newer clients ask for notifications of maintenance, and go on without them.
        (
            "CLIENT MAINT_NOTIFICATIONS ON",
            "-ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.\r\n",
        ),
        // A client that is configured with a password connects to a server that needs none.
        ("AUTH default secret", "+OK\r\n"),
        (
            "HELLO 3 AUTH ann secret",
            "-WRONGPASS invalid username-password pair or user is disabled.\r\n",
        ),
        // A client for a Redis Cluster says by this text what is wrong.
        (
            "CLUSTER SLOTS",
            "-ERR This instance has cluster support disabled\r\n",
        ),
    ] {
        assert_eq!(replies(&cluster, commands), expected, "{commands}");
    }
    let hello = replies(&cluster, "HELLO 3 AUTH default secret SETNAME tool");
    assert!(hello.starts_with("%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n"));
}

/// Clients read ten fields, some of which are sets in RESP3. Redis has more flags, and fills the
/// last four fields.
#[test]
fn commands_are_described_as_by_redis_7() {
    let cluster = Cluster::start(1);
    let all = replies(&cluster, "COMMAND INFO mget foo");
    let empty = "*0\r\n".repeat(4);
    let mget =
        format!("*2\r\n*10\r\n$4\r\nmget\r\n:-2\r\n*1\r\n+readonly\r\n:1\r\n:-1\r\n:1\r\n{empty}");
    assert_eq!(all, format!("{mget}$-1\r\n"));
    let all = replies(&cluster, "HELLO 3 ; COMMAND INFO incr");
    let empty = "~0\r\n".repeat(4);
    let incr =
        format!("*1\r\n*10\r\n$4\r\nincr\r\n:2\r\n~1\r\n+write\r\n:1\r\n:1\r\n:1\r\n{empty}");
    assert!(all.ends_with(&incr), "{all}");
}

#[test]
fn info_has_all_sections_that_are_named() {
    let cluster = Cluster::start(1);
    let sections = |commands: &str| {
        let all = replies(&cluster, commands);
        let names = all.lines().filter_map(|line| line.strip_prefix("# "));
        names.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(sections("INFO clients SERVER"), ["Server", "Clients"]);
    assert_eq!(sections("INFO raft"), ["Raft"]);
    assert_eq!(sections("INFO nonsense"), [""; 0]);
    assert!(sections("INFO").len() > 5);
    assert_eq!(sections("INFO"), sections("INFO server everything"));
}

/// Redis has these commands, and other texts for `HELP`.
#[test]
fn a_missing_command_is_refused_as_such_and_help_answers() {
    let cluster = Cluster::start(1);
    for (commands, name) in [
        ("fcall_ro f 0", "FCALL_RO"),
        ("CLIENT tracking on", "CLIENT TRACKING"),
        ("SESSION 1 1 HSET a b 1", "HSET"),
    ] {
        let reply = replies(&cluster, commands);
        assert!(
            reply.starts_with(&format!("-ERR this server does not support {name}: ")),
            "{reply}"
        );
    }
    for name in [
        "CLIENT", "COMMAND", "CONFIG", "RAFT", "READMODE", "SCRIPT", "SESSION",
    ] {
        let reply = replies(&cluster, &format!("{name} help"));
        assert!(
            reply
                .lines()
                .nth(1)
                .is_some_and(|it| it.starts_with(&format!("+{name} "))),
            "{reply}"
        );
    }
    assert_eq!(replies(&cluster, "INCR help"), ":1\r\n");
}

#[test]
fn a_comment_after_a_password_is_named_and_stays_part_of_it() {
    let mut cluster = Cluster::prepare(1);
    let file = cluster.path().join("users");
    let users = "ann a#b\ndefault s3cret # the shop\nbob pass // old\n";
    std::fs::write(&file, users).expect("written");
    cluster.start_with_more(1, &["--users", &file.display().to_string()]);
    let log = cluster.until_logs(1, "clients accepted");
    let is_named = |line| log.contains(&format!("line {line} of --users"));
    assert_eq!([1, 2, 3].map(is_named), [false, true, true], "{log}");
    assert!(
        !log.contains("s3cret") && !log.contains("the shop"),
        "{log}"
    );
    assert_eq!(replies(&cluster, "AUTH 's3cret # the shop'"), "+OK\r\n");
}

#[test]
fn a_line_that_is_a_comment_of_any_style_is_no_user() {
    let mut cluster = Cluster::prepare(1);
    let file = cluster.path().join("users");
    let users = "// the users\n; of the\n-- shop floor\ndefault secret";
    std::fs::write(&file, users).expect("written");
    cluster.start_with_more(1, &["--users", &file.display().to_string()]);
    cluster.until_logs(1, "clients accepted");
    test_support::wait::until("the server takes a write", || {
        replies(&cluster, "AUTH secret ; SET a 1") == "+OK\r\n+OK\r\n"
    });
}
