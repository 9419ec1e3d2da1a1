//! Returns the memory of a replaced state to the system.
//!
//! The allocator of glibc keeps freed memory in the arena that it came from. A restore builds the
//! new state on another thread, hence in another arena, so a server would keep several states.

/// Releases the free pages of the system's allocator. It locks each arena in turn, so call it only
/// after a whole state was dropped.
pub fn release() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: glibc lets any thread call this at any time. It touches no memory that is in use.
    let _ = unsafe { libc::malloc_trim(0) };
}
