//! The replies to the subcommand `HELP`.

use crate::members;

const CLIENT: &[&str] = &[
    "CLIENT <subcommand> [<arg> ...]. Subcommands are:",
    "GETNAME",
    "    Returns the name of this connection.",
    "ID",
    "    Returns the id of this connection.",
    "INFO",
    "    Returns the id, name and protocol version of this connection.",
    "SETNAME <name>",
    "    Names this connection.",
    "SETINFO LIB-NAME|LIB-VER <value>",
    "NO-EVICT ON|OFF",
    "NO-TOUCH ON|OFF",
    "    These three are accepted, and have no effect.",
];

const COMMAND: &[&str] = &[
    "COMMAND [<subcommand> [<arg> ...]]. Alone, it describes all commands. Subcommands are:",
    "COUNT",
    "    Returns the number of commands.",
    "INFO [<name> ...]",
    "    Describes these commands.",
    "DOCS [<name> ...]",
    "    Returns an empty map.",
];

const CONFIG: &[&str] = &[
    "CONFIG <subcommand> [<arg> ...]. The server takes its settings from its command line. Subcommands are:",
    "GET <name>|* ...",
    "    Returns the settings that tools ask for: save, appendonly, appendfsync and databases.",
    "RESETSTAT",
    "    Is accepted, and has no effect.",
];

const READMODE: &[&str] = &[
    "READMODE [<mode>]. Returns or sets the consistency of this connection's reads. Modes are:",
    "INDEX",
    "    Linearizable, after a round trip to a majority. The default.",
    "LEASE",
    "    Linearizable, without that round trip if all servers have --lease.",
    "LOG",
    "    Linearizable, through an entry in the log.",
    "STALE [<milliseconds>]",
    "    This server's state, of any age or at most this old.",
];

const SCRIPT: &[&str] = &[
    "SCRIPT <subcommand> [<arg> ...]. All servers have the same scripts. Subcommands are:",
    "EXISTS <sha1> ...",
    "    Returns 1 for each script that is stored, and otherwise 0.",
    "FLUSH [ASYNC|SYNC]",
    "    Removes all scripts.",
    "LOAD <script>",
    "    Stores a script for EVALSHA, and returns its SHA-1.",
];

const SESSION: &[&str] = &[
    "SESSION <subcommand> [<arg> ...]. Applies commands exactly once. Subcommands are:",
    "OPEN",
    "    Returns the id of a new session.",
    "<id> <seq> [<acked>] <command> [<arg> ...]",
    "    Applies a command or EXEC. A retry with this <seq>, on any server, gets the first reply.",
    "KEEP <id> <acked>",
    "    Keeps the session alive, and releases its replies below <acked>.",
    "CLOSE <id>",
    "    Ends the session.",
];

/// The lines of the reply, if the command with these arguments asks for help.
#[inline]
pub fn lines(name: &str, args: &[&[u8]]) -> Option<&'static [&'static str]> {
    if !args.first()?.eq_ignore_ascii_case(b"help") {
        return None;
    }
    match name {
        "client" => Some(CLIENT),
        "command" => Some(COMMAND),
        "config" => Some(CONFIG),
        "raft" => Some(members::HELP),
        "readmode" => Some(READMODE),
        "script" => Some(SCRIPT),
        "session" => Some(SESSION),
        _ => None,
    }
}
