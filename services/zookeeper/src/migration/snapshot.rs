//! ZooKeeper's snapshots: sessions, lists of who may do what, and the nodes. A snapshot is taken
//! while the tree changes, so its nodes are of different moments, and the log makes up for it.

use std::collections::HashMap;
use std::io::{self, BufWriter, Write};

use crate::migration::checksum::{self, Summed};
use crate::migration::compression;
use crate::migration::transactions::{Data, UNKNOWN_LIST, VERSION};
use crate::protocol::jute::{Input, Malformed, Output};
use crate::protocol::path;
use crate::protocol::records::{Acl, Id};
use crate::protocol::update::{Lifetime, MAX_TTL};
use crate::store::acl;
use crate::store::state::State;
use crate::store::tree::CONFIG;
use crate::store::znode::{Data as Bytes, Node, Rules};

const MAGIC: i32 = i32::from_be_bytes(*b"ZKSN");
/// The list that lets everybody do everything.
const OPEN: i64 = -1;
/// The owner of a container.
const CONTAINER: i64 = i64::MIN;
/// The highest byte in the owner of a node with a time limit.
const TTL: i64 = 0xff << 56;
/// Bytes of long access lists for each byte of a snapshot that a client sends. The file has a list
/// once, the log once for each node.
const MAX_LIST_EXPANSION: u64 = 32;
const WRONG_SUM: &str = "its checksum is wrong";
/// The length of the seal that follows each part of a snapshot: a checksum of all before it, and
/// the text `/`.
const SEAL: usize = 13;
/// The part after the nodes, if it has no digest of ZooKeeper's tree: the zxid 0, the version 2,
/// and the value 0.
const NO_DIGEST: [u8; 20] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0];

/// `zxid`: the one in the name of its file.
pub(super) fn read(bytes: &[u8], zxid: i64) -> Result<Data, String> {
    read_nodes(bytes, zxid).map(|(data, _)| data)
}

/// Reads a snapshot that comes without a name and without a log.
pub(crate) fn read_alone(bytes: &[u8]) -> Result<Data, String> {
    if compression::is_compressed(bytes) {
        return Err("it is compressed. Unpack it, or use `import`".into());
    }
    let (mut data, rest) = read_nodes(bytes, 0)?;
    // A digest may follow, and since version 3.9 the zxid of the last change.
    let (trailer, digest) = (rest.len().wrapping_sub(SEAL - 8), NO_DIGEST.len() + SEAL);
    if ![0, digest].contains(&trailer) {
        if ![0, digest].contains(&trailer.wrapping_sub(8 + SEAL)) {
            return Err("it ends early, or is damaged".into());
        }
        let mut last = Input(&bytes[bytes.len() - SEAL - 8..]);
        data.zxid = last.long().unwrap_or(0);
        if last.long() != Ok(checksum::of(&bytes[..bytes.len() - SEAL])) {
            return Err(WRONG_SUM.into());
        }
    }
    let lists = data.nodes.values().map(|node| node.acl().counted_bytes);
    let (lists, most) = (lists.sum::<u64>(), MAX_LIST_EXPANSION * bytes.len() as u64);
    if lists > most {
        return Err(format!(
            "its nodes share access lists that take {lists} bytes here, and the limit for its size is {most}. Use `import`"
        ));
    }
    data.finish()?;
    Ok(data)
}

/// Returns the bytes after the first checksum too.
fn read_nodes(bytes: &[u8], zxid: i64) -> Result<(Data, &[u8]), String> {
    let mut input = Input(bytes);
    let data = parse(&mut input, zxid).map_err(|Malformed| "it ends early, or is damaged")?;
    let data = data.ok_or("it is no snapshot of ZooKeeper")?;
    let sum = checksum::of(&bytes[..bytes.len() - input.0.len()]);
    if input.long() == Ok(sum) {
        Ok((data, input.0))
    } else {
        Err(WRONG_SUM.into())
    }
}

fn parse(input: &mut Input<'_>, zxid: i64) -> Result<Option<Data>, Malformed> {
    let (magic, version, _) = (input.int()?, input.int()?, input.long()?);
    if (magic, version) != (MAGIC, VERSION) {
        return Ok(None);
    }
    let sessions = input.list(|input| Ok((input.long()?, input.int()?)))?;
    let lists = input.list(|input| Ok((input.long()?, Rules::new(input.list(Acl::read)?))))?;
    let mut lists: HashMap<_, _> = lists.into_iter().collect();
    lists.insert(OPEN, Rules::new([acl::world(acl::ALL)]));
    // A list that was made during the snapshot is only in the log.
    let unknown = Rules::new([Acl {
        perms: 0,
        id: Id::new(UNKNOWN_LIST, ""),
    }]);
    let mut data = Data::default();
    (data.sessions, data.zxid) = (sessions.into_iter().collect(), zxid);
    loop {
        // The root has an empty path, and its usual one ends the list.
        let path = match input.string()? {
            "/" => return Ok(Some(data)),
            "" => "/",
            path if path.starts_with('/') && !path.contains('\0') => path,
            _ => return Err(Malformed),
        };
        let (bytes, list) = (input.buffer()?, input.long()?);
        let mut node = Node {
            data: bytes.map(Bytes::from),
            rules: lists.get(&list).unwrap_or(&unknown).clone(),
            czxid: input.long()?,
            mzxid: input.long()?,
            ctime: input.long()?,
            mtime: input.long()?,
            version: input.int()?,
            created: input.int()?,
            aversion: input.int()?,
            owner: input.long()?,
            pzxid: input.long()?,
            children: 0,
        };
        let (lifetime, owner) = match node.owner {
            0 => (Lifetime::Persistent, 0),
            CONTAINER => (Lifetime::Container, 0),
            // Version 3.5.3 marks a time limit with the highest bit alone.
            owner
                if [TTL, CONTAINER].contains(&(owner & !MAX_TTL))
                    && !data.sessions.contains_key(&owner) =>
            {
                (Lifetime::Ttl(owner & MAX_TTL), 0)
            }
            owner => (Lifetime::Ephemeral, owner),
        };
        (node.rules, node.owner) = (node.rules.with_lifetime(lifetime), owner);
        data.insert(path, node);
    }
}

pub(crate) fn write(state: &State, to: impl Write) -> io::Result<()> {
    let mut to = Summed::new(BufWriter::new(to));
    let mut out = Vec::new();
    out.int(MAGIC);
    out.int(VERSION);
    out.long(-1);
    out.int(state.sessions.len() as i32);
    for (id, session) in &state.sessions {
        out.long(*id);
        out.int(session.timeout);
    }
    let mut lists: HashMap<&[Acl], i64> = HashMap::new();
    for (_, node) in state.tree.nodes() {
        let next = lists.len() as i64 + 1;
        lists.entry(node.acl()).or_insert(next);
    }
    out.int(lists.len() as i32);
    for (list, id) in &lists {
        out.long(*id);
        out.list(list.iter(), |out, acl| acl.write(out));
    }
    // Each node comes after its parent.
    for (key, node) in state.tree.nodes() {
        let path = path::path_of(key);
        out.string(if path == "/" { "" } else { &path });
        // ZooKeeper writes its own servers there.
        out.buffer(match &*path {
            CONFIG => Some(&[]),
            _ => node.data.as_deref(),
        });
        out.long(lists[&node.acl()[..]]);
        for value in [node.czxid, node.mzxid, node.ctime, node.mtime] {
            out.long(value);
        }
        for value in [node.version, node.created, node.aversion] {
            out.int(value);
        }
        out.long(match node.lifetime() {
            Lifetime::Persistent | Lifetime::Ephemeral => node.owner,
            Lifetime::Container => CONTAINER,
            Lifetime::Ttl(ttl) => TTL | ttl,
        });
        out.long(node.pzxid);
        to.write_all(&out)?;
        out.clear();
    }
    out.string("/");
    to.write_all(&out)?;
    for part in [&[][..], &NO_DIGEST, &state.zxid().to_be_bytes()] {
        to.write_all(part)?;
        out.clear();
        out.long(to.sum());
        out.string("/");
        to.write_all(&out)?;
    }
    to.flush()
}
