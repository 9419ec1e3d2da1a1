//! Resolves the host names of peers, off the polling thread.
//!
//! A name service may take minutes or hang, so each lookup runs on its own thread, which ends with
//! the result. A name has at most one lookup in progress, which limits the threads to the number of
//! peers. The last addresses found stay in use until a lookup returns different ones.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::waker::Waker;

/// Minimum interval between lookups of one name, however often the peer is dialed.
pub(crate) const MIN_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// The most declared names that are kept, and so the most threads that look them up.
const MAX_DECLARED_NAMES: usize = 32;
/// The addresses of a declared name count for this time, which outlasts the pause between dials.
const DECLARED_NAME_LIFETIME: Duration = Duration::from_secs(60);

type LookupResult = io::Result<Vec<SocketAddr>>;

/// Resolves a `host:port` to addresses. The function may block; if it panics, the lookup fails.
#[derive(Clone)]
pub struct Resolver(Arc<dyn Fn(&str) -> LookupResult + Send + Sync>);

impl Resolver {
    /// A resolver that calls `look_up`, on a new thread for each lookup.
    pub fn new(look_up: impl Fn(&str) -> LookupResult + Send + Sync + 'static) -> Self {
        Self(Arc::new(look_up))
    }

    /// Looks up on the caller's thread.
    pub(crate) fn look_up(&self, host_and_port: &str) -> LookupResult {
        self.0(host_and_port)
    }
}

impl Default for Resolver {
    /// The system's resolver.
    fn default() -> Self {
        Self::new(|host_and_port| host_and_port.to_socket_addrs().map(Iterator::collect))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

/// The state or result of a lookup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// No lookup has completed.
    Pending,
    /// The name resolves to different addresses than before.
    Changed,
    /// The addresses are unchanged.
    Unchanged,
    /// The lookup failed; the previous addresses stay in use.
    Failed,
}

/// The configured address of a peer, and what it resolves to.
#[derive(Debug)]
pub(crate) struct PeerAddress {
    /// `host:port`, as configured.
    pub(crate) name: String,
    /// The name is an IP address and needs no lookup.
    is_literal: bool,
    addrs: Vec<SocketAddr>,
    /// Number of dials; each uses the next address.
    dial_count: usize,
    pending: Option<Receiver<LookupResult>>,
    /// When the last lookup started.
    lookup_started: Option<Instant>,
    /// Why the last lookup failed.
    last_error: Option<String>,
}

impl PeerAddress {
    pub(crate) fn new(name: &str) -> Self {
        let literal = name.parse();
        Self {
            name: name.to_owned(),
            is_literal: literal.is_ok(),
            addrs: literal.into_iter().collect(),
            dial_count: 0,
            pending: None,
            lookup_started: None,
            last_error: None,
        }
    }

    pub(crate) fn is_lookup_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// When the next lookup may start; `None` if at once.
    pub(crate) fn next_lookup_at(&self, now: Instant) -> Option<Instant> {
        let ends = self.lookup_started? + MIN_LOOKUP_INTERVAL;
        (now < ends).then_some(ends)
    }

    /// Starts a lookup, unless one is in progress or the last one was too recent.
    pub(crate) fn start_lookup(&mut self, resolver: &Resolver, waker: Option<Waker>, now: Instant) {
        if self.is_literal || self.is_lookup_pending() || self.next_lookup_at(now).is_some() {
            return;
        }
        self.lookup_started = Some(now);
        let (sender, receiver) = sync_channel(1);
        let (resolver, name) = (resolver.0.clone(), self.name.clone());
        let lookup = move || {
            let result = catch_unwind(AssertUnwindSafe(|| resolver(&name)))
                .unwrap_or_else(|_| Err(io::Error::other("the resolver panicked")));
            // The peer may have been removed meanwhile.
            let _ = sender.send(result);
            waker.inspect(|waker| waker.wake());
        };
        let name = "ringraft-name".to_owned();
        match thread::Builder::new().name(name).spawn(lookup) {
            Ok(_) => self.pending = Some(receiver),
            Err(error) => {
                self.last_error = Some(format!("cannot start a thread for the lookup: {error}"))
            }
        }
    }

    /// Takes the result of a completed lookup.
    pub(crate) fn take_result(&mut self) -> Lookup {
        let Some(receiver) = &self.pending else {
            return Lookup::Pending;
        };
        let result = match receiver.try_recv() {
            Err(TryRecvError::Empty) => return Lookup::Pending,
            Err(TryRecvError::Disconnected) => {
                Err(io::Error::other("the lookup thread ended without a result"))
            }
            Ok(result) => result,
        };
        self.pending = None;
        match result {
            Ok(addrs) if !addrs.is_empty() => {
                self.last_error = None;
                let is_same = addrs.len() == self.addrs.len()
                    && addrs.iter().all(|addr| self.addrs.contains(addr));
                if is_same {
                    return Lookup::Unchanged; // Name services may rotate the order.
                }
                (self.addrs, self.dial_count) = (addrs, 0);
                Lookup::Changed
            }
            other => {
                self.last_error = Some(other.map_or_else(
                    |error| error.to_string(),
                    |_| "the name has no addresses".to_owned(),
                ));
                Lookup::Failed
            }
        }
    }

    /// Drops the addresses of earlier lookups.
    pub(crate) fn forget(&mut self) {
        self.addrs.clear();
    }

    pub(crate) fn knows(&self, addr: SocketAddr) -> bool {
        self.addrs.contains(&addr)
    }

    /// Whether the name has led to this IP address, which is in its canonical form.
    pub(crate) fn has_ip(&self, ip: IpAddr) -> bool {
        self.addrs.iter().any(|it| it.ip().to_canonical() == ip)
    }

    /// Whether the name needs no lookup, or one has begun since `then` and has ended.
    pub(crate) fn is_resolved_since(&self, then: Instant) -> bool {
        self.is_literal || !self.is_lookup_pending() && self.lookup_started >= Some(then)
    }

    /// The address to dial next, in rotation. `None` if no address is known.
    pub(crate) fn next(&mut self) -> Option<SocketAddr> {
        let addr = *self
            .addrs
            .get(self.dial_count.checked_rem(self.addrs.len())?)?;
        self.dial_count = self.dial_count.wrapping_add(1);
        Some(addr)
    }
}

/// The addresses that unlisted nodes have declared, each with the time of its first lookup.
#[derive(Debug, Default)]
pub(crate) struct DeclaredNames(Vec<(PeerAddress, Instant)>);

impl DeclaredNames {
    /// Whether `name` resolves to `ip`. `None` until its first lookup has ended.
    pub(crate) fn resolves_to(
        &mut self,
        name: &str,
        ip: IpAddr,
        resolver: &Resolver,
        waker: Waker,
        now: Instant,
    ) -> Option<bool> {
        self.0.retain_mut(|(address, since)| {
            address.take_result();
            address.is_lookup_pending() || now < *since + DECLARED_NAME_LIFETIME
        });
        if self.0.len() < MAX_DECLARED_NAMES && self.0.iter().all(|it| it.0.name != name) {
            self.0.push((PeerAddress::new(name), now));
        }
        let (address, _) = self.0.iter_mut().find(|it| it.0.name == name)?;
        address.start_lookup(resolver, Some(waker), now);
        let has_result = !address.addrs.is_empty() || address.last_error.is_some();
        has_result.then(|| address.has_ip(ip))
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if !self.is_literal {
            let addrs: Vec<String> = self.addrs.iter().map(ToString::to_string).collect();
            if addrs.is_empty() {
                f.write_str(" (no known address)")?;
            } else {
                write!(f, " ({})", addrs.join(", "))?;
            }
            if let Some(last_error) = &self.last_error {
                write!(f, " (last lookup: {last_error})")?;
            }
        }
        Ok(())
    }
}
