//! A cork: a buffer that holds a connection's writes until its task has nothing more to do.
//!
//! `h2` flushes after a message of 256 B or more, and again after the trailers. With a cork, an
//! answer leaves in one write.
//!
//! The cork also limits reads. `h2` reads all that a socket has before it hands out a call, and
//! closes a connection on which too many calls were reset until then. After a stall the socket may
//! have any number of these, so `h2` gets them in portions.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::MutexGuard;
use std::task::{Context, Poll, ready};

use common::lock::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// The most bytes that are held: a full frame of HTTP/2 with its head. Longer writes go to the
/// socket directly.
const MAX_HELD: usize = 17 << 10;

/// The most bytes that are read before [`Cork::next_portion`].
pub(super) const PORTION_BYTES: usize = 8 << 10;

/// A socket whose flush does nothing. Use it by reference, and only within [`Cork::around`].
pub(super) struct Cork<S>(Mutex<Corked<S>>);

struct Corked<S> {
    socket: S,
    held: Vec<u8>,
    /// The bytes that are left of the portion.
    readable: usize,
}

impl<S: AsyncWrite + Unpin> Corked<S> {
    fn poll_release(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.held.drain(..written)),
            }
        }
        self.held = Vec::new(); // An idle connection keeps no buffer.
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

impl<S> Cork<S> {
    pub(super) fn new(socket: S) -> Self {
        let held = Vec::new();
        Self(Mutex::new(Corked {
            socket,
            held,
            readable: PORTION_BYTES,
        }))
    }

    /// Allows the next portion. Returns whether the last one was used up: then nothing wakes the
    /// reader, and it has to read again.
    pub(super) fn next_portion(&self) -> bool {
        std::mem::replace(&mut self.lock().readable, PORTION_BYTES) == 0
    }

    /// Never contended: one task has the connection.
    fn lock(&self) -> MutexGuard<'_, Corked<S>> {
        self.0.lock()
    }
}

impl<S: AsyncWrite + Unpin> Cork<S> {
    /// Awaits `future`, and writes what is held after each of its polls. Its end does not wait for
    /// a full socket.
    pub(super) async fn around<F: Future>(&self, mut future: Pin<&mut F>) -> io::Result<F::Output> {
        poll_fn(|context| {
            let polled = future.as_mut().poll(context);
            match (polled, self.lock().poll_release(context)) {
                (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
                (polled, _) => polled.map(Ok),
            }
        })
        .await
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for &Cork<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let own = &mut *self.lock();
        if own.readable == 0 {
            return Poll::Pending;
        }
        let mut portion = (&mut own.socket).take(own.readable as u64);
        let polled = Pin::new(&mut portion).poll_read(context, into);
        own.readable = portion.limit() as usize;
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for &Cork<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut own = self.lock();
        if own.held.len() + bytes.len() > MAX_HELD {
            ready!(own.poll_release(context))?;
        }
        if bytes.len() > MAX_HELD {
            return Pin::new(&mut own.socket).poll_write(context, bytes);
        }
        own.held.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut own = self.lock();
        ready!(own.poll_release(context))?;
        Pin::new(&mut own.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Waker;

    use super::*;

    /// Records each write, and takes only so many more bytes.
    struct Socket {
        writes: Vec<Vec<u8>>,
        free_space: usize,
    }

    impl AsyncWrite for Socket {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let count = bytes.len().min(self.free_space);
            if count == 0 {
                return Poll::Pending;
            }
            self.free_space -= count;
            self.writes.push(bytes[..count].to_vec());
            Poll::Ready(Ok(count))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// The writes of a socket that has this much free space before each poll of a task. The task
    /// flushes after each part.
    fn writes(parts: &[Vec<u8>], free_space: usize) -> Vec<Vec<u8>> {
        let cork = Cork::new(Socket {
            writes: Vec::new(),
            free_space,
        });
        let task = pin!(async {
            for mut part in parts.iter().map(Vec::as_slice) {
                while !part.is_empty() {
                    let written = poll_fn(|context| Pin::new(&mut &cork).poll_write(context, part));
                    part = &part[written.await.unwrap()..];
                }
                poll_fn(|context| Pin::new(&mut &cork).poll_flush(context))
                    .await
                    .unwrap();
            }
            std::future::pending::<()>().await;
        });
        let mut around = pin!(cork.around(task));
        for _ in 0..100 {
            assert!(
                around
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
            let mut own = cork.lock();
            assert!(own.held.len() <= MAX_HELD);
            own.socket.free_space = free_space;
        }
        std::mem::take(&mut cork.lock().socket.writes)
    }

    #[test]
    fn the_parts_of_an_answer_leave_in_one_write() {
        let parts = [vec![1; 20], vec![2; 2_000], vec![3; 20]];
        assert_eq!(writes(&parts, usize::MAX), [parts.concat()]);
    }

    #[test]
    fn a_slow_reader_gets_all_bytes_in_order() {
        let lengths = [9, MAX_HELD, 9, 3 * MAX_HELD, 10_000, 10_000, 9];
        let parts = Vec::from_iter((0..).zip(lengths).map(|(byte, length)| vec![byte; length]));
        assert!(writes(&parts, 3_000).concat() == parts.concat());
    }
}
