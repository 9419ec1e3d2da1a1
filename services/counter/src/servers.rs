//! The client address of each server, by node. It is part of the replicated state, because the
//! members of the group are known by their raft addresses only: so each server can name the others
//! to its clients, and pass commands on to the leader.
//!
//! ```text
//! count: u32 │ for each server, by id:  node: u32 │ length: u16 │ HOST:PORT
//! ```

use std::collections::BTreeMap;
use std::io::{self, Read};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Servers(BTreeMap<u32, String>);

impl Servers {
    pub fn set(&mut self, node: u32, addr: String) {
        self.0.insert(node, addr);
    }

    pub fn get(&self, node: u32) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    /// Appends the encoded list.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.0.len() as u32).to_le_bytes());
        for (node, addr) in &self.0 {
            out.extend_from_slice(&node.to_le_bytes());
            out.extend_from_slice(&(addr.len() as u16).to_le_bytes());
            out.extend_from_slice(addr.as_bytes());
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn read(from: &mut (impl Read + ?Sized)) -> io::Result<Self> {
        let mut servers = Self::default();
        let (mut number, mut len) = ([0; 4], [0; 2]);
        from.read_exact(&mut number)?;
        for _ in 0..u32::from_le_bytes(number) {
            from.read_exact(&mut number)?;
            from.read_exact(&mut len)?;
            let mut addr = vec![0; u16::from_le_bytes(len).into()];
            from.read_exact(&mut addr)?;
            let addr = String::from_utf8(addr).map_err(io::Error::other)?;
            servers.set(u32::from_le_bytes(number), addr);
        }
        Ok(servers)
    }
}
