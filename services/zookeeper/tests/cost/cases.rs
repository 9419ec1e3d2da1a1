//! The most expensive inputs of a given size, for each type of request. `examples/neighbour.rs`
//! sends them too.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use test_support::rng::Rng;
use test_support::zookeeper::{self as client, Client, Packet, Session};

/// The options that a server needs for the cases.
pub const OPTIONS: &str =
    "4lw.commands.whitelist=*\nextendedTypesEnabled=true\nreconfigEnabled=true\nmaxClientCnxns=0\n";
/// Stands for the first packet of a connection.
const CONNECT: i32 = -10;

/// The name, the operation, the expected error code, and the generator of the body. Cases with
/// "ids" in their name have 600 logins.
pub struct Case(
    pub &'static str,
    pub i32,
    pub i32,
    pub fn(&mut Source) -> Packet,
);

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    Case("connect", CONNECT, 0, |it| Packet::default().int(0).long(0).int(30_000).long(0).text(&it.text())),
    Case("closeSession", -11, 0, |it| text(&it.text())),
    Case("ping", 11, 0, |it| text(&it.text())),
    Case("addauth, invalid UTF-8", 100, -115, |it| it.fill(Packet::default().int(0).text("digest"), |_| Packet(vec![0xff]))),
    Case("sasl", 102, 0, |it| text(&it.text())),
    Case("whoAmI, ids", 107, 0, |it| text(&it.text())),
    Case("create, long list", 1, 0, |it| it.list(text("/cost/made").int(-1)).int(0)),
    Case("create, `auth` for ids", 1, -114, |it| it.auths(text("/cost/made").int(-1)).int(0)),
    Case("create, `auth` for ids within the limit", 1, 0, |it| it.few_auths()),
    Case("create, deep path", 1, -8, |it| client::create(&it.deep(), 0)),
    Case("create, no right", 1, -102, |it| it.list(text("/zookeeper/config/made").int(-1)).int(0)),
    Case("create2", 15, 0, |it| it.list(text("/cost/made").int(-1)).int(1)),
    Case("createContainer", 19, 0, |it| it.list(text("/cost/made").int(-1)).int(4)),
    Case("createTTL", 21, 0, |it| it.list(text("/cost/made").int(-1)).int(5).long(1 << 30)),
    Case("delete", 2, -101, |it| text(&it.deep()).int(-1)),
    Case("check", 13, -101, |it| text(&it.deep()).int(-1)),
    Case("setData", 5, 0, |it| text("/cost/big").text(&it.text()).int(-1)),
    Case("setData, quota", 5, -8, |it| text("/zookeeper/quota/cost/zookeeper_limits").text(&it.text()).int(-1)),
    Case("setACL", 7, 0, |it| it.list(text("/cost/big")).int(-1)),
    Case("setACL, `auth` for ids", 7, -114, |it| it.auths(text("/cost/big")).int(-1)),
    Case("multi, changes", 14, 0, |it| it.parts(|_| part(5, text("/cost").int(-1).int(-1)))),
    Case("multi, below a large node", 14, 0, |it| it.parts(|it| pair(&format!("/cost/big/{}", it.name())))),
    Case("multi, quotas", 14, -8, |it| it.parts(|_| pair("/zookeeper/quota/cost/zookeeper_stats"))),
    Case("multi, ids", 14, -8, |it| it.parts(|_| part(13, text("/cost/big").int(-1)))),
    Case("reconfig", 16, -8, |it| text(&"server.9=127.0.0.1:1:1,".repeat(it.size.max(66_000) / 23)).text("").text("").long(-1)),
    Case("exists", 3, -101, |it| text(&it.deep()).bool(true)),
    Case("getData, ids", 4, 0, |_| text("/cost/big").bool(true)),
    Case("getACL", 6, 0, |_| text("/cost/big")),
    Case("getChildren", 8, 0, |_| text("/cost/wide").bool(true)),
    Case("getChildren2", 12, 0, |_| text("/cost/wide").bool(true)),
    Case("getEphemerals", 103, 0, |_| text("/")),
    Case("getAllChildrenNumber", 104, 0, |_| text("/cost")),
    Case("sync", 9, 0, |it| text(&it.deep())),
    Case("multiRead, large node", 22, -8, |it| it.parts(|_| part(4, text("/cost/big").bool(true)))),
    Case("multiRead, reply of 16 MB", 22, 0, |it| end(Packet(part(4, text("/cost/big").bool(true)).0.repeat(16_000_000 / it.size)))),
    Case("multiRead, small nodes", 22, 0, |it| it.parts(|_| part(4, text("/cost").bool(true)))),
    Case("multiRead, ids", 22, -8, |it| it.parts(|_| part(8, text("/cost/big").bool(true)))),
    Case("addWatch", 106, 0, |it| text(&it.deep()).int(1)),
    Case("checkWatches", 17, -121, |it| text(&it.deep()).int(3)),
    Case("removeWatches", 18, -121, |it| text(&it.deep()).int(3)),
    Case("setWatches, missed events", 101, 0, |it| it.fill(Packet::default().long(0), |_| text("x")).int(0).int(0)),
    Case("setWatches2, ids", 105, 0, |it| it.fill(Packet::default().long(0).int(0).int(0).int(0).int(0), |it| text(&it.name()))),
];

/// The four-letter words. Their input is the state: the watches, nodes and connections of
/// [`prepare`].
pub const WORDS: &str =
    "conf cons crst dirs dump envi gtmk hash isro mntr ruok srst srvr stat wchc wchp wchs";

pub struct Source {
    pub random: Rng,
    /// The size of a request, in bytes.
    pub size: usize,
}

impl Source {
    fn name(&mut self) -> String {
        (0..4)
            .map(|_| (b'A' + self.random.below(58) as u8) as char)
            .collect()
    }

    fn text(&mut self) -> String {
        self.name().repeat(self.size / 4)
    }

    fn deep(&mut self) -> String {
        format!("/{}{}", self.name(), "/a".repeat(self.size / 2))
    }

    /// Appends a list with as many items as the size allows.
    fn fill(&mut self, head: Packet, mut item: impl FnMut(&mut Self) -> Packet) -> Packet {
        let (mut items, mut count) = (Vec::new(), 0);
        while items.len() < self.size {
            items.extend(item(self).0);
            count += 1;
        }
        Packet([head.int(count).0, items].concat())
    }

    /// Appends an access list of different short entries. Only one late entry is for the client.
    fn list(&mut self, head: Packet) -> Packet {
        let mut left = self.size / 18;
        self.fill(head, |it| {
            left = left.wrapping_sub(1);
            match left {
                0 => Packet::default().int(31).text("ip").text("0.0.0.0/0"),
                _ => Packet::default()
                    .int(it.random.next() as i32)
                    .text("x509")
                    .text("="),
            }
        })
    }

    fn auths(&mut self, head: Packet) -> Packet {
        self.fill(head, |it| {
            Packet::default().int(31).text("auth").text(&it.name())
        })
    }

    /// A node whose data pays for as many entries with `auth` as the server takes.
    fn few_auths(&mut self) -> Packet {
        let count = 3 + self.size as i32 / 5400;
        let head = text("/cost/made").text(&self.text()).int(count);
        (0..count)
            .fold(head, |all, perms| all.int(perms).text("auth").text(""))
            .int(0)
    }

    fn parts(&mut self, part: impl FnMut(&mut Self) -> Packet) -> Packet {
        let mut all = self.fill(Packet::default(), part);
        all.next_int();
        end(all)
    }
}

fn text(value: &str) -> Packet {
    Packet::default().text(value)
}

fn part(operation: i32, body: Packet) -> Packet {
    Packet(
        [
            Packet::default().int(operation).bool(false).int(-1).0,
            body.0,
        ]
        .concat(),
    )
}

fn end(parts: Packet) -> Packet {
    parts.int(-1).bool(true).int(-1)
}

/// Parts that create a node and delete it.
fn pair(path: &str) -> Packet {
    Packet(
        [
            part(1, client::create(path, 0)).0,
            part(2, text(path).int(-1)).0,
        ]
        .concat(),
    )
}

/// A connection that allocates nothing for replies.
pub struct Sender {
    stream: TcpStream,
    client: Option<Client>,
}

impl Sender {
    fn new(addr: &str, has_session: bool) -> io::Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        stream.set_nodelay(true)?;
        let begin = || {
            Client::begin(
                Box::new(stream.try_clone()?),
                Session::default(),
                0,
                600_000,
            )
        };
        let client = has_session.then(begin).transpose()?;
        Ok(Self { stream, client })
    }

    /// Sends a packet, and returns the error code of its reply.
    pub fn send(&mut self, packet: &[u8]) -> io::Result<i32> {
        self.stream.write_all(packet)?;
        let mut from = io::BufReader::new(&self.stream);
        loop {
            let mut header = [[0; 4]; 5];
            from.read_exact(header.as_flattened_mut())?;
            let [len, xid, _, _, code] = header.map(i32::from_be_bytes);
            io::copy(&mut from.by_ref().take(len as u64 - 16), &mut io::sink())?;
            if xid != -1 {
                return Ok(if self.client.is_some() { code } else { 0 });
            }
        }
    }

    /// Deletes the node that a case may have made. Returns whether the case can be sent again on
    /// this connection.
    pub fn undo(&mut self) -> bool {
        self.call(2, text("/cost/made").int(-1)).is_ok()
    }

    fn call(&mut self, operation: i32, body: Packet) -> io::Result<i32> {
        let client = self.client.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        client.call(operation, body).map(|(code, _)| code)
    }

    fn add_ephemerals(&mut self, source: &mut Source) -> io::Result<i32> {
        self.call(
            14,
            source.parts(|_| part(1, client::create("/cost/wide/", 3))),
        )
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        let _ = self.call(-11, Packet::default()); // The case may have ended the connection.
    }
}

impl Case {
    pub fn connect(&self, addr: &str, source: &mut Source) -> io::Result<Sender> {
        let mut sender = Sender::new(addr, self.1 != CONNECT)?;
        if let Some(client) = sender.client.as_mut().filter(|_| self.0.contains("ids")) {
            let login = |user| {
                client.request(
                    100,
                    Packet::default()
                        .int(0)
                        .text("digest")
                        .text(&format!("{user}:")),
                )
            };
            for xid in Vec::from_iter((0..600).map(login)) {
                assert_eq!(client.reply(xid?)?.0, 0);
            }
        }
        if ["closeSession", "getEphemerals"].contains(&self.0) {
            assert_eq!(sender.add_ephemerals(source)?, 0);
        }
        Ok(sender)
    }

    pub fn packet(&self, source: &mut Source) -> Vec<u8> {
        let header = match self.1 {
            CONNECT => Packet::default(),
            operation => Packet::default().int(1).int(operation),
        };
        let packet = [header.0, self.3(source).0].concat();
        [&(packet.len() as u32).to_be_bytes()[..], &packet].concat()
    }
}

/// Makes the state that the cases read below `/cost`, each part by one request of the size. The
/// result keeps the watches and ephemeral nodes.
pub fn prepare(addr: &str, source: &mut Source) -> io::Result<Sender> {
    let mut owner = Sender::new(addr, true)?;
    for path in ["/cost", "/cost/big", "/cost/wide"] {
        owner.call(1, client::create(path, 0))?;
    }
    let watches = source.fill(Packet::default().long(0).int(0), |it| {
        text(&format!("/cost/absent/{}", it.name()))
    });
    let codes = [
        owner.call(5, text("/cost/big").text(&source.text()).int(-1))?,
        owner.call(7, source.list(text("/cost/big")).int(-1))?,
        owner.call(101, watches.int(0))?,
        owner.add_ephemerals(source)?,
    ];
    assert_eq!(codes, [0; 4]);
    Ok(owner)
}

/// Sends a four-letter word or a request of HTTP, and copies the answer to `to`.
pub fn ask(addr: &str, question: &[u8], to: &mut impl Write) -> io::Result<u64> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    stream.write_all(question)?;
    io::copy(&mut stream, to)
}
