//! The process of a server: its signals, its limit of open files, and what it tells systemd.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ringraft::Node;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::lock::Mutex;
use crate::secrets;

/// The server is the whole program. A program that merely embeds one decides by itself when it is
/// ready.
static OWNS_PROCESS: AtomicBool = AtomicBool::new(false);

/// How long a server that stops waits for a leader. A quorum replaces a leader that has ended or
/// transferred its leadership within a quarter of the default election timeout.
const LEADER_WAIT: Duration = Duration::from_millis(500);

/// Takes over the signals of the process. SIGTERM and SIGINT set the returned flag; SIGHUP reloads
/// the [`secrets`]. While a caller holds the flag, further calls return the same one.
///
/// Call it before anything that waits: the first process of a container ignores the signals that it
/// does not handle.
///
/// # Errors
/// The process has no thread or descriptor left.
pub fn handle_signals() -> Result<Arc<AtomicBool>, String> {
    static STOP: Mutex<Weak<AtomicBool>> = Mutex::new(Weak::new());
    let mut current = STOP.lock();
    if let Some(stop) = current.upgrade() {
        return Ok(stop);
    }
    let failed = |error: io::Error| format!("handling signals: {error}");
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(failed)?;
    let stop = Arc::new(AtomicBool::new(false));
    let flag = Arc::downgrade(&stop);
    let handle = move || {
        for signal in signals.forever() {
            if signal == SIGHUP {
                secrets::request_reload();
            } else if let Some(flag) = flag.upgrade() {
                notify("STOPPING=1\n");
                flag.store(true, Ordering::Relaxed);
            }
        }
    };
    let thread = std::thread::Builder::new().name("signals".into());
    thread.spawn(handle).map_err(failed)?;
    OWNS_PROCESS.store(true, Ordering::Relaxed);
    *current = Arc::downgrade(&stop);
    Ok(stop)
}

/// Lets SIGHUP set `stop` too, for a program that should end with its terminal.
///
/// # Errors
/// The system refuses the handler.
pub fn stop_on_hangup(stop: &Arc<AtomicBool>) -> Result<(), String> {
    let registered = signal_hook::flag::register(SIGHUP, stop.clone());
    registered
        .map(drop)
        .map_err(|error| format!("handling SIGHUP: {error}"))
}

/// Whether a server that stops should go on waiting for the outcomes of its clients' requests.
pub fn expects_outcomes(node: &Node) -> bool {
    node.leader().is_some() || node.status().since < LEADER_WAIT
}

/// Tells systemd that the server accepts clients, if [`handle_signals`] was called. Do not wait for
/// a leader: the first server of a cluster has none until others are started.
pub fn notify_ready() {
    if OWNS_PROCESS.load(Ordering::Relaxed) {
        notify("READY=1\n");
    }
}

/// Sends `state` to systemd, as sd_notify(3) does. Does nothing without `NOTIFY_SOCKET`.
fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let send = |address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address);
    if let Err(error) = notify_address(&socket).and_then(send) {
        tracing::warn!(
            "systemd not notified: NOTIFY_SOCKET={}: {error}",
            socket.display()
        );
    }
}

/// Reads the name of a socket: a path, or after `@` a name in Linux's abstract namespace.
fn notify_address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

/// The limit of open files that the process has once its node has started; `None` if unlimited.
pub fn max_open_files() -> Option<u64> {
    storage::raise_descriptor_limit()
}
