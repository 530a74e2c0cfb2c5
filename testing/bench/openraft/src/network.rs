//! The network of openraft: postcard in length-delimited frames over TCP. Entries are pipelined on
//! a connection of their own.

use std::io;

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::{self, BoxStream};
use futures_util::{SinkExt, Stream, StreamExt, TryFutureExt, TryStreamExt};
use openraft::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::counter::Snapshot;
use crate::{Raft, Types};

type Connection = Framed<TcpStream, LengthDelimitedCodec>;
/// An [`AppendResult`] that can be serialized.
type AppendResponse = Result<Option<LogIdOf<Types>>, StreamAppendError<Types>>;

#[derive(Serialize, Deserialize)]
enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, SnapshotMetaOf<Types>, u64),
    /// All further frames of the connection are pipelined [`AppendEntriesRequest`]s.
    StreamAppend,
}

fn frame(stream: TcpStream) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    Ok(Framed::new(stream, LengthDelimitedCodec::new()))
}

fn encode(message: &impl Serialize) -> io::Result<bytes::Bytes> {
    postcard::to_stdvec(message).map(Into::into).map_err(io::Error::other)
}

fn decode<T: DeserializeOwned>(frame: io::Result<bytes::BytesMut>) -> io::Result<T> {
    postcard::from_bytes(&frame?).map_err(io::Error::other)
}

fn unreachable(error: io::Error) -> Unreachable<Types> {
    Unreachable::new(&error)
}

/// Responds to the requests of peers.
pub(crate) async fn serve(listener: TcpListener, raft: Raft) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        // An error closes the connection, and the peer opens a new one.
        tokio::spawn(serve_connection(frame(stream)?, raft.clone()));
    }
}

async fn serve_connection(mut connection: Connection, raft: Raft) -> anyhow::Result<()> {
    let encode_result =
        |result: AppendResult<Types>| encode(&result.map_err(StreamAppendError::from));
    while let Some(frame) = connection.next().await {
        let response = match decode(frame)? {
            Request::Append(request) => encode_result(raft.append_entries(request).await?),
            Request::Vote(request) => encode(&raft.vote(request).await?),
            Request::Snapshot(vote, meta, snapshot) => {
                encode(&raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await?)
            }
            Request::StreamAppend => {
                let (sink, frames) = connection.split();
                let requests = frames.scan((), |(), frame| ready(decode(frame).ok()));
                let results = raft.stream_append(requests).map_err(io::Error::other);
                return Ok(results.map(|result| encode_result(result?)).forward(sink).await?);
            }
        };
        connection.send(response?).await?;
    }
    Ok(())
}

pub(crate) struct Network;

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> Peer {
        Peer { address: node.addr.clone(), idle: None }
    }
}

pub(crate) struct Peer {
    address: String,
    /// A call takes the connection out, so that a cancelled call leaves no response behind.
    idle: Option<Connection>,
}

impl Peer {
    async fn send(&mut self, request: Request) -> io::Result<Connection> {
        let mut connection = match self.idle.take() {
            Some(connection) => connection,
            None => frame(TcpStream::connect(&self.address).await?)?,
        };
        connection.send(encode(&request)?).await?;
        Ok(connection)
    }

    async fn call<T: DeserializeOwned>(&mut self, request: Request) -> io::Result<T> {
        let mut connection = self.send(request).await?;
        let response = decode(connection.next().await.ok_or(io::ErrorKind::UnexpectedEof)?)?;
        self.idle = Some(connection);
        Ok(response)
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = u64;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let response: AppendResponse =
            self.call(Request::Append(request)).map_err(unreachable).await?;
        Ok(response.map_err(Into::into))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let (sink, frames) =
                self.send(Request::StreamAppend).await.map_err(unreachable)?.split();
            // The requests are sent while the caller polls for responses. A failure is an item.
            let sending = stream::once(requests.map(|request| encode(&request)).forward(sink));
            let failure = sending.filter_map(|sent| ready(sent.err().map(Err)));
            let results = stream::select(failure, frames).map(|frame| {
                let response: AppendResponse = decode(frame).map_err(unreachable)?;
                Ok(response.map_err(Into::into))
            });
            Ok(results.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(Request::Vote(request)).await.map_err(unreachable)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        Snapshot { meta, snapshot }: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.call(Request::Snapshot(vote, meta, snapshot)).await.map_err(unreachable)?)
    }
}
