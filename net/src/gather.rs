//! A gathered write that raises no signal.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd};

use socket2::SockRef;

use crate::body::RawSlice;

/// Makes writes to a closed connection return an error instead of raising `SIGPIPE`, which would
/// end a process whose `main` is not Rust's. Apple's systems use a socket option for this, which
/// socket2 and mio set.
#[cfg(not(target_vendor = "apple"))]
const NO_SIGNAL: libc::c_int = libc::MSG_NOSIGNAL;
#[cfg(target_vendor = "apple")]
const NO_SIGNAL: libc::c_int = 0;

/// Writes as much of the slices as the socket accepts.
pub(crate) fn write(stream: &impl AsFd, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    SockRef::from(stream).send_vectored_with_flags(slices, NO_SIGNAL)
}

/// Like [`write()`], for bytes that may change meanwhile. Only the kernel reads them.
pub(crate) fn write_raw(stream: &impl AsFd, slices: &[RawSlice<'_>]) -> io::Result<usize> {
    // SAFETY: its fields are integers and pointers. Some systems have private ones.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = slices.as_ptr().cast_mut().cast();
    message.msg_iovlen = slices.len() as _;
    // SAFETY: a `RawSlice` is an `iovec` of readable bytes, and the call writes to neither.
    let count = unsafe { libc::sendmsg(stream.as_fd().as_raw_fd(), &message, NO_SIGNAL) };
    usize::try_from(count).map_err(|_| io::Error::last_os_error())
}
