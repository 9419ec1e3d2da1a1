//! The variable that opens a port without a guard to anybody. It can be set for any program, and
//! for any release.

use std::ffi::OsStr;

use net::Guard;

const VARIABLE: &str = "RINGRAFT_OPEN_PORTS";

/// A kind of port, by its name in the variable.
#[derive(Clone, Copy)]
pub(crate) enum Port {
    Raft,
    Serve,
}

const NAMES: [&str; 2] = ["raft", "serve"];

impl Port {
    /// Whether the port admits connections without a secret from any machine.
    pub(crate) fn is_open(self, guard: &Guard) -> Result<bool, String> {
        let value = std::env::var_os(VARIABLE).unwrap_or_default();
        Ok(self.is_in(&value)? || guard.is_open())
    }

    fn is_in(self, value: &OsStr) -> Result<bool, String> {
        let value = value.to_string_lossy();
        let names = value.split(',').map(str::trim).filter(|it| !it.is_empty());
        match names.clone().find(|name| !NAMES.contains(name)) {
            Some(name) => Err(format!(
                "{VARIABLE} names the port {name:?}: set it to `raft`, `serve` or `raft,serve`, or \
                 unset it"
            )),
            None => Ok(names.into_iter().any(|name| name == NAMES[self as usize])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_opens_the_ports_that_it_names_and_takes_no_other_word() {
        let open = |value: &str| [Port::Raft, Port::Serve].map(|it| it.is_in(value.as_ref()).ok());
        assert_eq!(open(""), [Some(false); 2]);
        assert_eq!(open("raft"), [Some(true), Some(false)]);
        assert_eq!(open("serve"), [Some(false), Some(true)]);
        assert_eq!(open("serve, raft"), [Some(true); 2]);
        assert_eq!(open("raft,yes"), [None; 2]);
    }
}
