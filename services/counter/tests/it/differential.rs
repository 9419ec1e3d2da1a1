//! Compares the server with a real Redis 7.0. `SEED` chooses other commands.
//!
//! The two servers read their clocks at different moments. So a lifetime is either over before the
//! next command, or a thousand seconds away from any other one.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use test_support::counters::Cluster;
use test_support::ports::Ports;
use test_support::processes::Processes;
use test_support::rng::Rng;
use test_support::skip::skip;
use test_support::tools::run;

use crate::{DEADLINE, random_scripts, until_some};

const STEPS: usize = 3_000;
const SCRIPT_STEPS: usize = 1_500;
const KEYS: [&str; 8] = ["a", "b", "ab", "ba", "abc", "a-c", "*", "a]\\"];
/// Absolute deadlines begin here, in Unix seconds. All relative ones end earlier.
const FAR_SECONDS: i64 = 8_000_000_000;
const MAX_CLOCK_DIFFERENCE_SECONDS: i64 = 100;

struct Redis {
    port: u16,
    _process: Processes,
    _ports: Ports,
}

impl Redis {
    /// `None` if the test has to be skipped.
    fn start() -> Option<Self> {
        if !run(&["redis-server", "--version"]).is_ok_and(|it| it.contains(" v=7.0.")) {
            skip("redis-server 7.0 is not installed");
            return None;
        }
        let (mut process, mut ports) = (Processes::new(), Ports::claim());
        let port = ports.next();
        let mut command = Command::new("redis-server");
        command.args([
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--port",
            &port.to_string(),
        ]);
        command.args(["--logfile", "redis.log"]);
        process.start(1, command.current_dir(process.path("")));
        Some(Self {
            port,
            _process: process,
            _ports: ports,
        })
    }
}

/// A reply as it was sent, so that the kinds of strings and nils differ.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reply {
    Line(String),
    Array(Vec<Reply>),
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(port: u16) -> Self {
        let stream = until_some("the port is open", || {
            TcpStream::connect(("127.0.0.1", port)).ok()
        });
        stream.set_read_timeout(Some(DEADLINE)).expect("a socket");
        Self(BufReader::new(stream))
    }

    fn ask(&mut self, command: &str) -> Reply {
        // Words that contain spaces are separated by tabs.
        let words = command
            .split(if command.contains('\t') { '\t' } else { ' ' })
            .map(|word| format!("${}\r\n{word}\r\n", word.len()));
        let words: Vec<String> = words.collect();
        let request = format!("*{}\r\n{}", words.len(), words.concat());
        self.0
            .get_mut()
            .write_all(request.as_bytes())
            .expect("sent");
        self.reply()
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a reply");
        line.strip_suffix("\r\n").expect("a whole line").to_owned()
    }

    fn reply(&mut self) -> Reply {
        let line = self.line();
        match (&line[..1], line[1..].parse::<usize>()) {
            ("*", Ok(count)) => Reply::Array((0..count).map(|_| self.reply()).collect()),
            ("%", Ok(count)) => Reply::Array((0..2 * count).map(|_| self.reply()).collect()),
            ("~", Ok(count)) => {
                let members = (0..count).map(|_| self.reply());
                Reply::Array(
                    [Reply::Line(line.clone())]
                        .into_iter()
                        .chain(members)
                        .collect(),
                )
            }
            (kind @ ("$" | "="), Ok(len)) => {
                let mut bytes = vec![0; len + 2];
                self.0.read_exact(&mut bytes).expect("a whole string");
                Reply::Line(format!("{kind}{}", String::from_utf8_lossy(&bytes[..len])))
            }
            _ => Reply::Line(line),
        }
    }

    /// The sorted keys of a whole scan.
    fn scan(&mut self, options: &str) -> Vec<Reply> {
        let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
        loop {
            let page = self.ask(&format!("SCAN {cursor} {options}"));
            let [Reply::Line(next), Reply::Array(keys)] = page.items() else {
                panic!("SCAN {cursor} {options}: {page:?}");
            };
            found.extend_from_slice(keys);
            cursor = next[1..].to_owned();
            if cursor == "0" {
                found.sort();
                found.dedup();
                return found;
            }
        }
    }
}

impl Reply {
    fn items(&self) -> &[Self] {
        match self {
            Self::Array(items) => items,
            Self::Line(_) => &[],
        }
    }

    fn text(&self) -> &str {
        match self {
            Self::Line(line) => line,
            Self::Array(_) => "",
        }
    }

    fn integer(&self) -> Option<i64> {
        self.text().strip_prefix(':')?.parse().ok()
    }

    fn sorted(&self) -> Self {
        let mut items: Vec<Self> = self.items().iter().map(Self::sorted).collect();
        items.sort();
        if items.is_empty() {
            self.clone()
        } else {
            Self::Array(items)
        }
    }
}

fn is_same(command: &str, own: &Reply, real: &Reply) -> bool {
    let name = command.split(' ').next().expect("a name");
    let per_second = if name.starts_with('P') { 1000 } else { 1 };
    match (name, own.integer(), real.integer()) {
        ("KEYS" | "SCAN", ..) => own.sorted() == real.sorted(),
        ("EXPIRETIME" | "PEXPIRETIME", _, Some(at)) if at >= FAR_SECONDS * per_second => {
            own == real
        }
        ("TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME", Some(own @ 1..), Some(real @ 1..)) => {
            (own - real).abs() <= MAX_CLOCK_DIFFERENCE_SECONDS * per_second
        }
        _ => own == real,
    }
}

/// Makes up commands. In a form, the words in small letters stand for random ones.
struct Generator {
    rng: Rng,
    /// The number of values and lifetimes so far, which makes each one unique.
    count: i64,
}

/// Commands that have a visible effect or none. `WATCH` misses a change that has none.
const CHANGES: &[&str] = &[
    "INCR key",
    "DECR key",
    "INCRBY key value",
    "DECRBY key value",
    "DEL key key",
    "SET key value",
    "GETSET key value",
    "SETNX key value",
    "SETEX key seconds value",
    "PSETEX key millis value",
    "SET key value if",
    "SET key value if EX seconds",
    "SET key value PX millis GET if",
    "SET key value EXAT at if",
    "SET key value GET PXAT atms",
    "SET key value KEEPTTL if GET",
    "EXPIRE key seconds",
    "EXPIRE key seconds when",
    "PEXPIRE key millis when",
    "PEXPIRE key millis XX LT",
    "EXPIRE key past when",
    "PEXPIREAT key past when",
    "PERSIST key",
    "UNLINK key key",
    "GETDEL key",
    "GETEX key PERSIST",
    "GETEX key EX seconds",
    "MSET key value key value",
    "MSETNX key value key value",
];
const OTHER_VALID: &[&str] = &[
    "GET key",
    "MGET key key key",
    "EXISTS key key",
    "TTL key",
    "PTTL key",
    "EXPIRETIME key",
    "PEXPIRETIME key",
    "TYPE key",
    "KEYS pattern",
    "KEYS pattern",
    "SCAN 0 COUNT 999 MATCH pattern",
    "SCAN 0 TYPE type COUNT 999",
    "EXPIREAT key at when",
    "EXPIREAT key at GT XX",
    "PEXPIREAT key atms when",
    "PEXPIREAT key atms",
    "SET key value EXAT 1 if GET",
    "SET key 9223372036854775807 KEEPTTL",
    "SET key value EX 5 EX seconds",
    "RENAME key key",
    "GETEX key",
    "GETEX key PXAT atms",
    "GETEX key EXAT 1",
];
/// Commands that concern only the connection.
const LOCAL: &[&str] = &[
    "PING",
    "ECHO key",
    "SELECT 0",
    "UNWATCH",
    "CLIENT GETNAME",
    "CLIENT SETNAME value",
];
/// Commands that are often invalid.
const DOUBTFUL: &[&str] = &[
    "SET key value option option",
    "SET key value option seconds option",
    "SET key value option option bad",
    "SET key value EX bad",
    "SET key value EX seconds option bad",
    "SETEX key bad value",
    "PSETEX key bad value",
    "EXPIRE key bad when",
    "PEXPIRE key bad",
    "EXPIREAT key bad",
    "EXPIRE key seconds when when",
    "EXPIRE key bad option",
    "EXPIRE key",
    "INCRBY key bad",
    "DECRBY key bad",
    "TTL key key",
    "SETNX key",
    "SCAN x",
    "SCAN 0 COUNT",
    "SCAN 0 COUNT past",
    "SCAN 0 option 1",
    "KEYS",
    "NONSENSE key",
    "GETEX key option",
    "GETEX key PERSIST EX seconds",
    "MSET key value key",
];
const BAD_NUMBERS: &[&str] = &[
    "0",
    "-1",
    "x",
    "",
    "1.5",
    "+1",
    "01",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
];

impl Generator {
    fn pick(&mut self, words: &[&str]) -> String {
        words[self.rng.below(words.len())].to_owned()
    }

    fn command(&mut self, forms: &[&str]) -> String {
        let form = self.pick(forms);
        Vec::from_iter(form.split(' ').map(|word| self.word(word))).join(" ")
    }

    fn valid_command(&mut self) -> String {
        let forms = if self.rng.flip() {
            CHANGES
        } else {
            OTHER_VALID
        };
        self.command(forms)
    }

    fn word(&mut self, word: &str) -> String {
        self.count += 1;
        // The factor is coprime to the modulus, so the lifetimes come in no order.
        let seconds = 1000 * (1 + self.count * 7_919 % 1_000_000);
        let at = FAR_SECONDS + self.rng.below(3) as i64;
        match word {
            "key" => self.pick(&KEYS),
            "value" => self.count.to_string(),
            "seconds" => seconds.to_string(),
            "millis" => (1000 * seconds).to_string(),
            "at" => at.to_string(),
            "atms" => (1000 * at + [0, 499, 500][self.rng.below(3)]).to_string(),
            "past" => self.pick(&["0", "-7"]),
            "if" => self.pick(&["NX", "XX", "nx", "GET"]),
            "when" => self.pick(&["NX", "XX", "GT", "LT", "gt"]),
            "option" => self.pick(&["NX", "XX", "GET", "KEEPTTL", "EX", "EXAT", "GT", "x"]),
            "type" => self.pick(&["string", "STRING", "hash", "x"]),
            "bad" => self.pick(BAD_NUMBERS),
            "pattern" => {
                let pieces = [
                    "*", "*", "*", "?", "a", "a", "b", "c", "[", "[^", "]", "-", "\\", "[a-c]",
                ];
                (0..self.rng.below(6)).map(|_| self.pick(&pieces)).collect()
            }
            _ => word.to_owned(),
        }
    }
}

/// A connection to each of the two servers.
struct Pair {
    own: Connection,
    real: Connection,
    seed: u64,
    session: i64,
    sequence: u64,
}

impl Pair {
    fn open(cluster: &Cluster, redis: &Redis, seed: u64, protocol: u8) -> Self {
        let [mut own, mut real] = [cluster.client_port(1), redis.port].map(Connection::open);
        for connection in [&mut own, &mut real] {
            connection.ask(&format!("HELLO {protocol}"));
        }
        let session = own.ask("SESSION OPEN").integer().expect("a session");
        Self {
            own,
            real,
            seed,
            session,
            sequence: 0,
        }
    }

    fn ask(&mut self, command: &str, in_session: bool) -> [Reply; 2] {
        let mut prefix = String::new();
        if in_session {
            self.sequence += 1;
            prefix = format!("SESSION {} {} ", self.session, self.sequence);
        }
        [self.own.ask(&(prefix + command)), self.real.ask(command)]
    }

    fn require_same(&self, command: &str, own: &Reply, real: &Reply) {
        let seed = self.seed;
        assert!(
            is_same(command, own, real),
            "SEED={seed}: {command}: {own:?}, and from Redis {real:?}"
        );
    }

    fn compare(&mut self, command: &str, in_session: bool) {
        let [own, real] = self.ask(command, in_session);
        self.require_same(command, &own, &real);
    }

    /// Returns whether the transaction was applied.
    fn compare_transaction(&mut self, commands: &[String], in_session: bool) -> bool {
        self.compare("MULTI", false);
        commands
            .iter()
            .for_each(|command| self.compare(command, false));
        let [own, real] = self.ask("EXEC", in_session);
        if own.items().len() != commands.len() || real.items().len() != commands.len() {
            self.require_same(&format!("EXEC of {commands:?}"), &own, &real);
        }
        for ((command, own), real) in commands.iter().zip(own.items()).zip(real.items()) {
            self.require_same(command, own, real);
        }
        !own.items().is_empty()
    }
}

#[test]
fn random_commands_get_the_replies_of_redis() {
    let Some(redis) = Redis::start() else {
        return;
    };
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let cluster = Cluster::start_with_args(1, &["--no-sync"]);
    let mut pairs = [2, 3].map(|protocol| Pair::open(&cluster, &redis, seed, protocol));
    let mut random = Generator {
        rng: Rng::new(seed, "differential", 0),
        count: 0,
    };
    let mut watched_outcomes = [0; 2];
    for _ in 0..STEPS {
        random.rng.shuffle(&mut pairs);
        let ([pair, other], in_session) = (&mut pairs, random.rng.below(4) == 0);
        match random.rng.below(40) {
            0 => {
                pair.compare(
                    &random.command(&["PEXPIRE key 2 when", "SET key value PX 2 if"]),
                    in_session,
                );
                std::thread::sleep(Duration::from_millis(5));
            }
            1 => {
                let options = random.command(&["COUNT 1 MATCH pattern", "COUNT 3"]);
                assert_eq!(
                    pair.own.scan(&options),
                    pair.real.scan(&options),
                    "SEED={seed}: {options}"
                );
            }
            2 => {
                // Redis counts an expired key until a command has met it.
                pair.compare(&format!("EXISTS {}", KEYS.join(" ")), false);
                pair.compare("DBSIZE", in_session);
            }
            3..=6 => {
                let commands = Vec::from_iter((0..4).map(|_| random.valid_command()));
                assert!(pair.compare_transaction(&commands, in_session));
            }
            7..=10 => {
                pair.compare(&random.command(&["WATCH key key key"]), false);
                let writer = if random.rng.flip() { other } else { &mut *pair };
                writer.compare(&random.command(CHANGES), in_session);
                let is_applied = pair.compare_transaction(&[random.valid_command()], in_session);
                watched_outcomes[usize::from(is_applied)] += 1;
            }
            19..=20 => {
                let forms = [CHANGES, DOUBTFUL, LOCAL, CHANGES, LOCAL];
                pair.compare_transaction(&forms.map(|it| random.command(it)), in_session);
            }
            11..=18 => pair.compare(&random.command(DOUBTFUL), in_session),
            _ => pair.compare(&random.valid_command(), in_session),
        }
    }
    assert!(
        watched_outcomes.iter().all(|count| *count > 10),
        "{watched_outcomes:?}"
    );
}

#[test]
fn random_scripts_get_the_replies_of_redis() {
    let Some(redis) = Redis::start() else {
        return;
    };
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let cluster = Cluster::start_with_args(1, &["--no-sync"]);
    cluster.until_info(1, "command_version", "2");
    let mut pairs = [2, 3].map(|protocol| Pair::open(&cluster, &redis, seed, protocol));
    let mut random = Generator {
        rng: Rng::new(seed, "scripts", 0),
        count: 0,
    };
    for _ in 0..SCRIPT_STEPS {
        random.rng.shuffle(&mut pairs);
        let (pair, script) = (&mut pairs[0], random_scripts::script(&mut random.rng));
        let args = random.command(&["2 key key 5 x"]).replace(' ', "\t");
        let eval = format!("EVAL\t{script}\t{args}");
        match random.rng.below(20) {
            0 => pair.compare(&format!("EVAL_RO\t{script}\t{args}"), false),
            1 => {
                let [own, real] = pair.ask(&format!("SCRIPT\tLOAD\t{script}"), false);
                pair.require_same(&script, &own, &real);
                let sha = own.text().strip_prefix('$').unwrap_or("none");
                if random.rng.below(4) == 0 {
                    pair.compare("SCRIPT FLUSH", false);
                }
                pair.compare(&format!("SCRIPT EXISTS {sha} x"), false);
                pair.compare(&format!("EVALSHA\t{}\t{args}", sha.to_uppercase()), false);
            }
            2 | 3 => {
                pair.compare(&random.command(&["WATCH key"]), false);
                let commands = [random.command(CHANGES), eval.clone(), "PING".into(), eval];
                pair.compare_transaction(&commands, false);
            }
            4 => {
                let wrong = [
                    "EVAL return bad",
                    "EVAL return 2 key",
                    "EVAL ( 0",
                    "SCRIPT FLUSH x",
                ];
                pair.compare(&random.command(&wrong), false);
            }
            _ => pair.compare(&eval, false),
        }
        pair.compare(&format!("MGET {}", KEYS.join(" ")), false);
        pair.compare(&random.command(&["TTL key"]), false);
    }
}

#[test]
fn no_command_of_redis_is_called_unknown() {
    let Some(redis) = Redis::start() else {
        return;
    };
    let cluster = Cluster::start(1);
    let listed = Connection::open(redis.port).ask("COMMAND LIST");
    assert!(listed.items().len() > 300, "{listed:?}");
    for name in listed.items() {
        let command = name.text()[1..].replace('|', " ");
        let reply = Connection::open(cluster.client_port(1)).ask(&command);
        let is_blamed = ["-ERR unknown", "-ERR syntax"]
            .iter()
            .any(|it| reply.text().starts_with(it));
        assert!(!is_blamed, "{command}: {reply:?}");
    }
}
