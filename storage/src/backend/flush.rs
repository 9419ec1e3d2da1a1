//! Makes real files durable, for one log or for all logs of a process: through io_uring, or by a
//! thread.

use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Instant;

use crate::backend::completion_event::CompletionEvent;
use crate::backend::direct::{DirectWriter, OnWritten};
use crate::backend::disk_file::DiskFile;
use crate::backend::flush_thread::FlushThread;
use crate::backend::ticket::Ticket;
#[cfg(all(target_os = "linux", feature = "io-uring"))]
use crate::backend::uring::Uring;
#[cfg(all(target_os = "linux", feature = "io-uring"))]
use crate::backend::uring_writer::UringWriter;
use crate::backend::{FlushBackend, FlushError, Flusher, OnComplete};

/// Flushes the files of many logs. Flushes of different logs run side by side.
#[derive(Debug)]
pub(crate) enum FlushService {
    #[cfg(all(target_os = "linux", feature = "io-uring"))]
    Uring(Arc<Uring>),
    Thread(FlushThread),
}

impl FlushService {
    pub(crate) fn start(backend: FlushBackend) -> io::Result<FlushService> {
        Self::start_on(backend, None)
    }

    /// `release` overrides the running kernel's release string.
    #[cfg_attr(
        not(all(target_os = "linux", feature = "io-uring")),
        expect(unused_variables, reason = "only io_uring depends on the kernel")
    )]
    pub(crate) fn start_on(backend: FlushBackend, release: Option<&str>) -> io::Result<Self> {
        let name = std::env::var_os("RINGRAFT_FLUSH").unwrap_or_default();
        let backend = match (backend, name.to_str()) {
            (FlushBackend::Uring | FlushBackend::Thread, _) | (_, Some("" | "auto")) => backend,
            (_, Some("uring")) => FlushBackend::Uring,
            (_, Some("thread")) => FlushBackend::Thread,
            _ => {
                let text = format!(
                    "RINGRAFT_FLUSH={name:?} is no way to flush; set this environment variable to uring or thread, or unset it"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
            }
        };
        if backend != FlushBackend::Thread {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            match Uring::start(release) {
                Ok(uring) => return Ok(FlushService::Uring(uring.shared())),
                // The kernel has no io_uring, or a seccomp filter or sysctl forbids it. Use the
                // thread.
                Err(_) if backend == FlushBackend::Auto => {}
                Err(e) => return Err(e),
            }
            #[cfg(not(all(target_os = "linux", feature = "io-uring")))]
            if backend == FlushBackend::Uring {
                let text = "this build has no io_uring: choose FlushBackend::Thread or Auto";
                return Err(io::Error::new(io::ErrorKind::Unsupported, text));
            }
        }
        Ok(FlushService::Thread(FlushThread::start()?))
    }

    /// Lets the flushes of several logs use more threads than a single log gets.
    pub(crate) fn allow_growth(&self) {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => uring.expect_pools(),
            FlushService::Thread(thread) => thread.allow_growth(),
        }
    }

    #[inline]
    pub(crate) fn poll_until(&self, until: Option<Instant>) {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => uring.poll_until(until),
            FlushService::Thread(thread) => thread.poll_until(until),
        }
    }

    fn start_flush(&self, files: &mut Vec<DiskFile>, ticket: &Arc<Ticket>) {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => uring.flush(ticket.requests(files)),
            FlushService::Thread(thread) => thread.flush(ticket.requests(files)),
        }
    }

    /// `None` without io_uring: a thread that waits for a direct write saves nothing. Also
    /// `None` if the kernel needs a submitter, and no thread can be started.
    pub(crate) fn direct_writer(
        &self,
        on_written: OnWritten,
    ) -> Option<Box<dyn DirectWriter<DiskFile>>> {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => {
                uring.allow_writes().ok()?;
                Some(Box::new(UringWriter::new(uring.clone(), on_written)))
            }
            FlushService::Thread(_) => {
                drop(on_written);
                None
            }
        }
    }

    /// Reports completed flushes to their logs, unless a flush thread reports them. Never waits.
    pub(crate) fn reap(&self) {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => uring.reap(),
            FlushService::Thread(_) => {}
        }
    }

    /// Whether [`FlushService::reap`] has yet to report some flush or write.
    pub(crate) fn is_flushing(&self) -> bool {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => uring.is_flushing(),
            FlushService::Thread(_) => false,
        }
    }

    fn wait(&self, ticket: &Ticket) {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => uring.wait(ticket),
            FlushService::Thread(thread) => thread.wait(ticket),
        }
    }

    /// Signals that [`FlushService::reap`] has something to do.
    pub(crate) fn completion_fd(&self) -> Option<RawFd> {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => Some(uring.completion_fd()),
            FlushService::Thread(_) => None,
        }
    }

    pub(crate) fn completion_event(&self) -> Option<CompletionEvent> {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => Some(CompletionEvent(Arc::downgrade(&uring.event))),
            FlushService::Thread(_) => None,
        }
    }

    pub(crate) fn flush_backend(&self) -> &'static str {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(_) => "io_uring",
            FlushService::Thread(_) => "thread",
        }
    }
}

impl Drop for FlushService {
    fn drop(&mut self) {
        match self {
            #[cfg(all(target_os = "linux", feature = "io-uring"))]
            FlushService::Uring(uring) => uring.end_writes(),
            FlushService::Thread(_) => {}
        }
    }
}

/// Flushes the files of one log.
#[derive(Debug)]
pub struct DiskFlusher {
    /// `None` with `sync: false`: a flush is complete at once.
    service: Option<Arc<FlushService>>,
    ticket: Arc<Ticket>,
    /// A flush was started, and its result is not taken yet.
    is_running: bool,
    /// Whether no other log uses the service.
    is_alone: bool,
}

impl DiskFlusher {
    /// A flusher that shares the service with other flushers. The thread that observes a completion
    /// calls `on_complete`.
    pub(crate) fn shared(
        service: Arc<FlushService>,
        on_complete: Option<OnComplete>,
    ) -> DiskFlusher {
        DiskFlusher {
            service: Some(service),
            ticket: Ticket::new(on_complete),
            is_running: false,
            is_alone: false,
        }
    }

    /// A flusher with its own service. If the service has a descriptor to wait for, `on_complete`
    /// is not called.
    pub(crate) fn alone(service: FlushService, on_complete: Option<OnComplete>) -> DiskFlusher {
        let on_complete = on_complete.filter(|_| service.completion_fd().is_none());
        DiskFlusher {
            is_alone: true,
            ..DiskFlusher::shared(Arc::new(service), on_complete)
        }
    }

    /// Flushes nothing.
    pub(crate) fn without_sync() -> DiskFlusher {
        DiskFlusher {
            service: None,
            ticket: Ticket::new(None),
            is_running: false,
            is_alone: true,
        }
    }
}

impl Flusher for DiskFlusher {
    type File = DiskFile;

    fn start(&mut self, files: &mut Vec<DiskFile>) -> io::Result<()> {
        assert!(!self.is_running, "a flush was started while one runs");
        self.is_running = true;
        match &self.service {
            Some(service) => service.start_flush(files, &self.ticket),
            None => files.clear(),
        }
        Ok(())
    }

    fn sibling(&self) -> Option<Self> {
        Some(DiskFlusher {
            service: self.service.clone(),
            ticket: Ticket::new(self.ticket.on_complete.clone()),
            is_running: false,
            is_alone: self.is_alone,
        })
    }

    fn poll(&mut self, wait: bool) -> Option<Result<(), FlushError>> {
        if !self.is_running {
            return None;
        }
        if let Some(service) = &self.service
            && !self.ticket.is_complete()
        {
            if wait {
                service.wait(&self.ticket);
            } else if self.is_alone {
                service.reap();
            }
            if !self.ticket.is_complete() {
                return None;
            }
        }
        self.is_running = false;
        Some(self.ticket.outcome())
    }

    fn completion_fd(&self) -> Option<RawFd> {
        let service = self.service.as_ref().filter(|_| self.is_alone)?;
        service.completion_fd()
    }

    fn flush_backend(&self) -> &'static str {
        self.service
            .as_ref()
            .map_or("none", |service| service.flush_backend())
    }
}
