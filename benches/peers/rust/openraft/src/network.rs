//! The transport: TCP without Nagle's algorithm, and frames of a length and a `postcard` value.
//!
//! Each call has a connection of its own, so a cancelled one leaves nothing behind. Replication is
//! one long call, which pipelines its requests. There are no timeouts: no node fails in a run.

use std::io;
use std::pin::pin;

use futures_util::{FutureExt, Stream, StreamExt, future, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::{SnapshotMetaOf, VoteOf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::machine::Snapshot;
use crate::{Failure, Raft, Types};

/// Holds a message with 4,096 short commands.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// Twice a message with 4,096 commands of the longest kind.
const MAX_FRAME_BYTES: usize = 32 << 20;
/// The most frames of one write.
const FRAMES_PER_WRITE: usize = 16;

type RpcResult<T> = Result<T, RPCError<Types>>;

/// The first frame of a connection.
#[derive(Serialize, Deserialize)]
enum Call {
    /// Requests follow, until the caller shuts down its side.
    Appends,
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, SnapshotMetaOf<Types>, u64),
}

pub struct Dialer;

impl RaftNetworkFactory<Types> for Dialer {
    type Network = Peer;

    async fn new_client(&mut self, _: u64, member: &BasicNode) -> Peer {
        Peer(member.addr.clone())
    }
}

/// The address of another node.
pub struct Peer(String);

impl Peer {
    async fn begin(&self, call: Call) -> io::Result<(Reader, Writer)> {
        let (reader, mut writer) = split(TcpStream::connect(&self.0).await?)?;
        writer.send(&[call]).await?;
        Ok((reader, writer))
    }

    async fn call<T: DeserializeOwned>(&self, call: Call) -> io::Result<T> {
        let (mut reader, _writer) = self.begin(call).await?;
        let answer = reader.next().await?;
        answer.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = u64;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        let mut answers = self.stream_append(stream::iter([request]), option).await?;
        let closed = || Err(unreachable(io::ErrorKind::UnexpectedEof.into()).into());
        answers.next().await.unwrap_or_else(closed)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let (reader, writer) = self.begin(Call::Appends).await.map_err(unreachable)?;
            // The requests are sent while openraft polls for the answers.
            let sending = writer.send_all(requests).into_stream();
            let send_error = sending.filter_map(|it| future::ready(it.err().map(Err)));
            let answers = stream::select(reader.into_stream(), send_error);
            let convert = |answer: io::Result<StreamAppendResult<Types>>| {
                Ok(answer.map_err(unreachable)?.map_err(Into::into))
            };
            Ok(answers.map(convert).boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        Ok(self.call(Call::Vote(request)).await.map_err(unreachable)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let call = Call::Snapshot(vote, snapshot.meta, snapshot.snapshot);
        Ok(self.call(call).await.map_err(unreachable)?)
    }
}

fn unreachable(error: io::Error) -> Unreachable<Types> {
    Unreachable::new(&error)
}

pub async fn serve(listener: TcpListener, raft: Raft) {
    loop {
        let (socket, _) = listener.accept().await.expect("a connection is accepted");
        // After an error the connection closes, and the caller tries again.
        tokio::spawn(answer(socket, raft.clone()));
    }
}

async fn answer(socket: TcpStream, raft: Raft) -> Result<(), Failure> {
    let (mut reader, mut writer) = split(socket)?;
    match reader.next().await?.ok_or("no call")? {
        Call::Appends => {
            let answers = raft.stream_append(until_error(reader.into_stream()));
            let without_hint =
                |it: AppendResult<Types>| -> StreamAppendResult<Types> { it.map_err(Into::into) };
            let answers = until_error(answers).map(without_hint).boxed();
            writer.send_all(answers).await?;
        }
        Call::Vote(request) => writer.send(&[raft.vote(request).await?]).await?,
        Call::Snapshot(vote, meta, snapshot) => {
            let installed = raft.install_full_snapshot(vote, Snapshot { meta, snapshot });
            writer.send(&[installed.await?]).await?;
        }
    }
    Ok(())
}

fn until_error<T, E>(results: impl Stream<Item = Result<T, E>>) -> impl Stream<Item = T> {
    results.scan((), |(), result| future::ready(result.ok()))
}

fn split(socket: TcpStream) -> io::Result<(Reader, Writer)> {
    socket.set_nodelay(true)?;
    let (read, write) = socket.into_split();
    let reader = Reader {
        socket: BufReader::with_capacity(READ_BUFFER_BYTES, read),
        frame: Vec::new(),
    };
    let writer = Writer {
        socket: write,
        frames: Vec::new(),
    };
    Ok((reader, writer))
}

struct Reader {
    socket: BufReader<OwnedReadHalf>,
    frame: Vec<u8>,
}

impl Reader {
    /// Returns `None` when the other side has shut down.
    async fn next<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        if self.socket.fill_buf().await?.is_empty() {
            return Ok(None);
        }
        let length = self.socket.read_u32_le().await? as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::Error::other(format!("a frame of {length} bytes")));
        }
        self.frame.resize(length, 0);
        self.socket.read_exact(&mut self.frame).await?;
        let value = postcard::from_bytes(&self.frame).map_err(io::Error::other)?;
        Ok(Some(value))
    }

    fn into_stream<T: DeserializeOwned>(self) -> impl Stream<Item = io::Result<T>> {
        stream::try_unfold(self, |mut reader| async move {
            Ok(reader.next().await?.map(|value| (value, reader)))
        })
    }
}

/// Dropping it shuts down this side of the connection.
struct Writer {
    socket: OwnedWriteHalf,
    frames: Vec<u8>,
}

impl Writer {
    async fn send<T: Serialize>(&mut self, values: &[T]) -> io::Result<()> {
        self.frames.clear();
        for value in values {
            let start = self.frames.len();
            self.frames.extend([0; 4]);
            postcard::to_io(value, &mut self.frames).map_err(io::Error::other)?;
            let length = (self.frames.len() - start - 4) as u32;
            self.frames[start..][..4].copy_from_slice(&length.to_le_bytes());
        }
        self.socket.write_all(&self.frames).await
    }

    /// Values that are ready together share a write.
    async fn send_all<T: Serialize>(mut self, values: impl Stream<Item = T>) -> io::Result<()> {
        let mut chunks = pin!(values.ready_chunks(FRAMES_PER_WRITE));
        while let Some(values) = chunks.next().await {
            self.send(&values).await?;
        }
        Ok(())
    }
}
