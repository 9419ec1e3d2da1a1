//! The bytes that a socket has accepted, and that the other side has not acknowledged.
//!
//! Writes do not show the progress of a slow link: a full socket becomes writable only after a
//! large part of its buffer has left, which may take longer than any timeout.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

/// The last sample.
#[derive(Debug, Default)]
pub(crate) struct Unacknowledged {
    bytes: u32,
    refilled_bytes: u32,
}

impl Unacknowledged {
    /// Takes a sample, by a system call. Returns whether bytes have left since the last one.
    /// `refilled_bytes`: a wrapping count of the writes that the caller does not see. TLS refills
    /// the socket during reads too.
    pub(crate) fn have_left(&mut self, socket: &impl AsFd, refilled_bytes: u32) -> bool {
        let added = refilled_bytes.wrapping_sub(self.refilled_bytes);
        let without_progress = self.bytes.saturating_add(added);
        self.bytes = sample(socket.as_fd()).unsigned_abs();
        self.refilled_bytes = refilled_bytes;
        self.bytes < without_progress
    }

    /// Whether the last sample has found any.
    pub(crate) fn remain(&self) -> bool {
        self.bytes > 0
    }
}

/// 0 if the system does not tell. Only writes count as progress then.
fn sample(socket: BorrowedFd<'_>) -> libc::c_int {
    let mut bytes: libc::c_int = 0;
    #[cfg(not(target_vendor = "apple"))]
    // SAFETY: The descriptor is borrowed, and the kernel writes at most one `int` to `bytes`.
    let _ = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ as _, &raw mut bytes) };
    #[cfg(target_vendor = "apple")]
    // SAFETY: The descriptor is borrowed, and the kernel writes at most the given size to `bytes`.
    let _ = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_NWRITE,
            (&raw mut bytes).cast(),
            &mut (size_of::<libc::c_int>() as libc::socklen_t),
        )
    };
    bytes
}
