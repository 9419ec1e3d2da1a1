//! A stub that replaces `tls.rs` in builds without TLS: none of these values can exist.

use std::convert::Infallible;
use std::io::{self, IoSlice};

use ringraft_session::NodeId;

use crate::body::RawSlice;
use crate::secrets::GuardError;

#[derive(Debug)]
pub(crate) struct TlsFiles(Infallible);

#[derive(Debug)]
pub(crate) struct Tls(Infallible);

#[derive(Debug)]
pub(crate) struct Session(Infallible);

impl Tls {
    pub(crate) fn load(files: &TlsFiles) -> Result<Self, GuardError> {
        match files.0 {}
    }

    pub(crate) fn check(&self, _: u64) -> Result<(), GuardError> {
        match self.0 {}
    }

    pub(crate) fn dial(&self) -> Session {
        match self.0 {}
    }

    pub(crate) fn accept(&self) -> Session {
        match self.0 {}
    }
}

impl Session {
    pub(crate) fn read<S>(&mut self, _: &S, _: &mut [u8]) -> io::Result<usize> {
        match self.0 {}
    }

    pub(crate) fn write<S>(&mut self, _: &S, _: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.0 {}
    }

    pub(crate) fn write_raw<S>(&mut self, _: &S, _: &[RawSlice<'_>]) -> io::Result<usize> {
        match self.0 {}
    }

    pub(crate) fn flush<S>(&mut self, _: &S) -> io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn partial_bytes(&self) -> usize {
        match self.0 {}
    }

    pub(crate) fn sent_bytes(&self) -> u32 {
        match self.0 {}
    }

    pub(crate) fn has_unsent(&self) -> bool {
        match self.0 {}
    }

    pub(crate) fn certificate(&self) -> Option<&[u8]> {
        match self.0 {}
    }

    pub(crate) fn is_named(&self, _: NodeId) -> bool {
        match self.0 {}
    }
}
