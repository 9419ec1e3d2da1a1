//! Stands for `kerberos.rs` in builds without that feature: none of these values can exist.

use std::convert::Infallible;

use super::Step;
use super::jaas::Module;

#[derive(Clone, Debug)]
pub(super) struct Acceptor(Infallible);

#[derive(Debug)]
pub(crate) struct Exchange(Infallible);

impl Acceptor {
    pub(super) fn new(_: &Module) -> Result<Self, String> {
        Err("it asks for Kerberos, and this server was built without. Build it with --features kerberos".into())
    }

    pub(super) fn default_realm(&self) -> String {
        match self.0 {}
    }

    pub(super) fn begin(&self) -> Exchange {
        match self.0 {}
    }
}

impl Exchange {
    pub(super) fn step(&mut self, _: &[u8]) -> Result<Step, String> {
        match self.0 {}
    }
}
