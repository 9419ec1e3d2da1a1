//! Random requests.

use test_support::zookeeper::Packet;

pub(crate) const SET_WATCHES: i32 = 105;
pub(crate) const CONFIG: &str = "/zookeeper/config";
/// The id of the first client, with the hash of its password.
const OF_FIRST: &str = "first:2dHcgc5zv0ON9V5JRV3NRJq+904=";
const ODD_IDS: [(&str, &str); 16] = [
    ("digest", "a:"),
    ("digest", ":b"),
    ("digest", "a:b:"),
    ("digest", "a:b:c"),
    ("digest", ""),
    ("ip", "127.0.0.0/8"),
    ("ip", "127.0.0.1/33"),
    ("ip", "localhost"),
    ("sasl", "bob"),
    ("sasl", "bob/host@REALM"),
    ("sasl", "bob@one@two"),
    ("sasl", "a/b/c@REALM"),
    ("super", ""),
    ("world", "somebody"),
    ("auth", "anything"),
    ("x509", "no name"),
];

/// A small generator of numbers: the same for the same seed.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) % limit as u64) as usize
    }

    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    fn path(&mut self) -> String {
        let parts = ["a", "b", "c"];
        match self.below(40) {
            0 => "/".into(),
            1 => "/a//b".into(),
            2 => "/a/".into(),
            3 => "a".into(),
            4 => "/zookeeper".into(),
            _ => (0..=self.below(3))
                .map(|_| format!("/{}", self.pick(&parts)))
                .collect(),
        }
    }

    fn version(&mut self) -> i32 {
        self.pick(&[-1, -1, -1, 0, 1, 2])
    }
}

/// A request: its operation and body.
pub(crate) type Request = (i32, Packet);

fn everybody(perms: i32) -> Packet {
    Packet::default()
        .int(1)
        .int(perms)
        .text("world")
        .text("anyone")
}

pub(crate) fn joined(mut first: Packet, second: Packet) -> Packet {
    first.0.extend(second.0);
    first
}

/// A list with some of the schemes; `wrong` ones too.
pub(crate) fn rights(random: &mut Random) -> Packet {
    let perms = random.pick(&[31, 31, 31, 15, 1, 3, 0]);
    let (scheme, id) = match random.below(17) {
        0 => ("auth", ""),
        1 => ("digest", OF_FIRST),
        2 => ("digest", "no colon"),
        3 => ("ip", "127.0.0.1"),
        4 => ("ip", "10.0.0.0/8"),
        5 => ("nonsense", "x"),
        6..=8 => random.pick(&ODD_IDS),
        _ => return everybody(perms),
    };
    let (both, other) = (
        random.below(2) == 0,
        [
            ("world", "anyone"),
            ("world", "anyone"),
            ("auth", ""),
            (scheme, id),
        ],
    );
    let other = random.pick(&other);
    let first = Packet::default().int(1 + i32::from(both));
    let first = first.int(perms).text(scheme).text(id);
    if both {
        first.int(31).text(other.0).text(other.1)
    } else {
        first
    }
}

/// A node that the servers would delete, but not within the time of a run.
fn mortal(random: &mut Random) -> Request {
    let create = |path: &str, flags| {
        let body = Packet::default().text(path).text("x");
        joined(body, everybody(31)).int(flags)
    };
    match random.below(2) {
        // It never gets a child.
        0 => {
            let path = random.pick(&["/container", "/a/container", "/none/container"]);
            (19, create(path, 4))
        }
        _ => {
            let long = 1 << 39;
            let some = [
                (5, long),
                (5, long),
                (6, long),
                (0, long),
                (5, 0),
                (5, 1 << 41),
            ];
            let (flags, ttl) = random.pick(&some);
            (21, create(&random.path(), flags).long(ttl))
        }
    }
}

/// Sets a quota, or something else below its path.
fn quota(random: &mut Random) -> Request {
    let path = format!("/zookeeper/quota/{}", random.pick(&["a", "b"]));
    let node = random.pick(&["", "/zookeeper_limits", "/zookeeper_stats"]);
    let path = Packet::default().text(&(path + node));
    let text = random.pick(&[
        "count=3,bytes=20",
        "count=-1,bytes=-1=;byteHardLimit=12;countHardLimit=3",
        "nonsense",
    ]);
    match random.below(4) {
        0 => (4, path.bool(false)),
        1 => (2, path.int(-1)),
        _ => (1, joined(path.text(text), everybody(31)).int(0)),
    }
}

/// A request that changes something.
fn update(random: &mut Random) -> Request {
    let path = Packet::default().text(&random.path());
    match random.below(10) {
        0..=4 => {
            let operation = random.pick(&[1, 15]);
            let data = random.pick(&["", "x", "long data"]);
            let flags = random.pick(&[0, 0, 0, 1, 2, 3, 4, 9]);
            (
                operation,
                joined(path.text(data), rights(random)).int(flags),
            )
        }
        5 | 6 => (2, path.int(random.version())),
        7 => (7, joined(path, rights(random)).int(random.version())),
        _ => (
            5,
            path.text(random.pick(&["", "y", "other"]))
                .int(random.version()),
        ),
    }
}

/// In ZooKeeper 3.8, the last kind of watch that a client sets for a path replaces the others. So
/// each client has its own kind: once, persistent, and recursive.
fn watch(random: &mut Random, by: usize) -> Request {
    let path = random.path();
    if by > 0 && random.below(2) == 0 {
        return (106, Packet::default().text(&path).int(by as i32 - 1));
    }
    // Each server gets its own number of the change that was so many changes ago.
    let mut lists = Packet::default().long(random.below(20) as i64);
    for kind in [0, 0, 0, 1, 2] {
        let count = if kind == by { random.below(3) } else { 0 };
        lists = lists.int(count as i32);
        for _ in 0..count {
            lists = lists.text(&random.path());
        }
    }
    (SET_WATCHES, lists)
}

pub(crate) fn request(random: &mut Random, by: usize) -> Request {
    let path = random.path();
    let is_watched = random.below(2) == 0 && by == 0;
    let watched = Packet::default().text(&path).bool(is_watched);
    let plain = Packet::default().text(&path);
    match random.below(32) {
        0..=9 => update(random),
        10 | 11 => (3, watched),
        12 | 13 => (4, watched),
        14 => (6, plain),
        15 => (8, watched),
        16 | 17 => (12, watched),
        18 => (104, plain),
        19 => (103, plain),
        20 => match random.below(3) {
            0 => (107, Packet::default()),
            1 => (4, Packet::default().text(CONFIG).bool(false)),
            _ => (6, Packet::default().text(CONFIG)),
        },
        21 => (9, plain),
        22 | 23 => mortal(random),
        24 | 25 if by < 3 => watch(random, by),
        26 => quota(random),
        27 => {
            let mut parts = Packet::default();
            for _ in 0..random.below(4) {
                let operation = random.pick(&[4, 8]);
                let part = Packet::default().text(&random.path()).bool(false);
                parts = joined(parts.int(operation).bool(false).int(-1), part);
            }
            (22, parts.int(-1).bool(true).int(-1))
        }
        _ => {
            let mut parts = Packet::default();
            for _ in 0..1 + random.below(4) {
                let part = match random.below(5) {
                    0 => (
                        13,
                        Packet::default().text(&random.path()).int(random.version()),
                    ),
                    _ => update(random),
                };
                // ZooKeeper 3.8 answers `create2` like `create` there, and takes no `setACL`. 3.9
                // cannot read unknown flags there.
                let has_unknown_flags = part.0 == 1 && part.1.0.ends_with(&[9]);
                if ![7, 15].contains(&part.0) && !has_unknown_flags {
                    parts = joined(parts.int(part.0).bool(false).int(-1), part.1);
                }
            }
            (14, parts.int(-1).bool(true).int(-1))
        }
    }
}

/// The body of an `addauth`.
pub(crate) fn credentials(random: &mut Random) -> Packet {
    let scheme = random.pick(&[
        "digest", "digest", "digest", "digest", "digest", "ip", "sasl", "x509", "world", "super",
        "Digest", "",
    ]);
    let proofs: [&[u8]; 10] = [
        b"super:test",
        b"super:test",
        b"first:1",
        b"super:wrong",
        b"no colon",
        b"",
        b":",
        b"a:b:c",
        b"\xc3\xa4:\xff",
        b"a:",
    ];
    let (body, proof) = (Packet::default().int(0).text(scheme), random.pick(&proofs));
    match random.below(20) {
        0 => body.int(-1),
        _ => joined(body.int(proof.len() as i32), Packet(proof.into())),
    }
}

/// An `addauth` that succeeds.
pub(crate) fn password(random: &mut Random) -> Packet {
    let proof = random.pick(&["first:1", "first:1", "second:2", "third:3", "super:test"]);
    Packet::default().int(0).text("digest").text(proof)
}

/// Megabytes of replies, a long `multi` and a long `multiRead`.
pub(crate) fn bulk(random: &mut Random) -> Vec<Request> {
    let path = |name: &str| Packet::default().text(&format!("/bulk{name}"));
    let create = |name: &str, data: &str| joined(path(name).text(data), everybody(31)).int(0);
    let count = 100 + random.below(400);
    let each_child = |operation, part: &dyn Fn(&str) -> Packet| {
        let add = |all: Packet, at| {
            joined(
                all.int(operation).bool(false).int(-1),
                part(&format!("/{at}")),
            )
        };
        (0..count)
            .fold(Packet::default(), add)
            .int(-1)
            .bool(true)
            .int(-1)
    };
    let mut requests = vec![(1, create("", &"x".repeat(random.below(50_000))))];
    requests.extend(vec![(4, path("").bool(false)); count]);
    requests.extend([
        (14, each_child(1, &|name| create(name, name))),
        (22, each_child(4, &|name| path(name).bool(false))),
        (14, each_child(2, &|name| path(name).int(-1))),
        (2, path("").int(-1)),
    ]);
    requests
}
