//! A wall clock that a test sets while a server runs, through libfaketime.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use crate::skip::skip;

pub struct WallClock {
    library: PathBuf,
    file: PathBuf,
    /// How far the test's own clock is ahead of the kernel's. The long proof moves it by a
    /// preloaded library, which libfaketime replaces in the server.
    own_seconds: i64,
}

impl WallClock {
    /// A clock that is ahead by these seconds, which it stores in `file`. Without libfaketime it
    /// skips the test, and returns `None`.
    pub fn new(file: PathBuf, seconds: i64) -> Option<Self> {
        let dirs = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let mut files = dirs.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1"));
        let Some(library) = files.find(|file| file.exists()) else {
            skip("libfaketime is not installed");
            return None;
        };
        // The time of a file is the kernel's.
        let created = fs::File::create(&file).and_then(|it| it.metadata()?.modified());
        let ahead = SystemTime::now().duration_since(created.expect("created"));
        let own_seconds = ahead.unwrap_or_default().as_secs() as i64;
        let clock = Self {
            library,
            file,
            own_seconds,
        };
        clock.set(seconds);
        Some(clock)
    }

    /// Sets the clock ahead by these seconds. A server notices that within two seconds.
    pub fn set(&self, seconds: i64) {
        let new = self.file.with_extension("new");
        fs::write(&new, format!("{:+}\n", self.own_seconds + seconds)).expect("written");
        fs::rename(new, &self.file).expect("renamed");
    }

    /// The environment of a process that has this clock.
    pub fn variables(&self) -> [(&'static str, &str); 4] {
        let [library, file] = [&self.library, &self.file].map(|it| it.to_str().expect("UTF-8"));
        [
            ("LD_PRELOAD", library),
            ("FAKETIME_TIMESTAMP_FILE", file),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ]
    }
}
