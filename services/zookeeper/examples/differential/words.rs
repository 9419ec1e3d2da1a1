//! The answers to four-letter words, without what may differ.

use std::io::{self, Read, Write};
use std::net::TcpStream;

/// The lines whose value has to be the same too. Of the others only the name counts.
const VALUES: [&str; 11] = [
    "Mode",
    "Node count",
    "tickTime",
    "maxClientCnxns",
    "minSessionTimeout",
    "maxSessionTimeout",
    "secureClientPort",
    "zk_server_state",
    "zk_znode_count",
    "zk_ephemerals_count",
    "zk_global_sessions",
];

pub(crate) fn answers(port: u16, sessions: &[i64]) -> io::Result<Vec<String>> {
    let mut heard = Vec::new();
    for word in [
        "ruok", "isro", "gtmk", "srvr", "stat", "conf", "dirs", "mntr", "dump", "crst", "srst",
    ] {
        let (mut stream, mut text) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
        stream.write_all(word.as_bytes())?;
        stream.read_to_string(&mut text)?;
        for (at, session) in sessions.iter().enumerate() {
            text = text.replace(&format!("{session:#x}"), &format!("session {at}"));
        }
        let field = |line: &str| match line.split_once([':', '=', '\t']) {
            Some((name, _)) if !VALUES.contains(&name) => name.to_owned(),
            _ => line.to_owned(),
        };
        let lines = text.lines().filter(|line| !line.starts_with(" /"));
        let mut lines: Vec<String> = match word {
            "mntr" => lines
                .map(field)
                .filter(|line| line.contains('\t'))
                .collect(),
            "dump" => {
                let ephemerals = lines.skip_while(|line| !line.starts_with("ephemeral nodes"));
                let paths = ephemerals.take_while(|line| !line.starts_with("Connections"));
                paths
                    .filter(|line| line.starts_with('\t'))
                    .map(Into::into)
                    .collect()
            }
            _ => lines.map(field).collect(),
        };
        if ["mntr", "dump"].contains(&word) {
            lines.sort();
        }
        heard.push(format!("{word}: {lines:?}"));
    }
    Ok(heard)
}
