//! Gives SQLite's own date functions the log time as "now", and hides the node's time zone.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::ptr;
use std::sync::Once;
use std::time::UNIX_EPOCH;

use rusqlite::ffi;

/// 1970 as SQLite counts time: in milliseconds from Julian day 0.
const UNIX_EPOCH_MS: i64 = 210_866_760_000_000;

thread_local! {
    /// The time of the command that this thread runs. `None`: the thread reads.
    pub(crate) static LOG_TIME_US: Cell<Option<u64>> = const { Cell::new(None) };
}

unsafe extern "C" {
    fn localtime_r(time: *const c_void, result: *mut c_void) -> *mut c_void;
}

/// The name of a VFS that is the default one with another clock. The first call registers it.
pub(crate) fn vfs() -> &'static CStr {
    const NAME: &CStr = c"log-time";
    static REGISTERED: Once = Once::new();
    // SAFETY: SQLite always has a default VFS, and the copy is never freed. Both callbacks have the
    // types that SQLite calls.
    REGISTERED.call_once(|| unsafe {
        let vfs = Box::leak(Box::new(*ffi::sqlite3_vfs_find(ptr::null())));
        vfs.zName = NAME.as_ptr();
        vfs.xCurrentTimeInt64 = Some(now);
        ffi::sqlite3_vfs_register(vfs, 0);
        // SQLite has no other hook for the time zone. Check this one with each new release of it.
        let hook: unsafe extern "C" fn(_, _) -> _ = local_time;
        ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_LOCALTIME_FAULT, 2, hook);
    });
    NAME
}

unsafe extern "C" fn now(_: *mut ffi::sqlite3_vfs, result: *mut i64) -> c_int {
    let wall_clock_us = || UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
    let time_us = LOG_TIME_US.get().unwrap_or_else(wall_clock_us);
    // SAFETY: SQLite passes the address of a number.
    unsafe { *result = UNIX_EPOCH_MS + (time_us / 1000) as i64 };
    ffi::SQLITE_OK
}

/// Fails in a command, which is then refused with "local time unavailable".
unsafe extern "C" fn local_time(time: *const c_void, result: *mut c_void) -> c_int {
    // SAFETY: SQLite passes the arguments that it would give to `localtime_r`.
    c_int::from(LOG_TIME_US.get().is_some() || unsafe { localtime_r(time, result) }.is_null())
}
