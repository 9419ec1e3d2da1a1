//! Returns the memory of a replaced state, and of large buffers, to the system.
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

/// Gives large buffers mappings of their own, which end when they are freed. Otherwise glibc raises
/// its threshold for that, and the batches of a catch-up leave their pages in the arenas.
///
/// Call it at the start, and only if requests allocate no large buffers: ZooKeeper's server would
/// need five times the CPU time to read a long value.
pub fn map_large_buffers() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: This sets a parameter to its initial value, which `free` may change at any time too.
    let _ = unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10) };
}
