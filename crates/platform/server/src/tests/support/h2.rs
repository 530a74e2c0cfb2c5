//! An HTTP/2 client for tests that control when a request is sent and when its response is read.

use std::convert::Infallible;
use std::fmt::Write as _;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_tls::issue::{CertificateAuthority, valid_for};
use quorate_tls::{ClientTls, Holder, Stream};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;

use super::{Cluster, HOUR, bounded};
use crate::{RunningServer, ServerConfig};

type Chunk = Result<Frame<Bytes>, Infallible>;

pub(crate) const JSON: &str = "application/json";

/// One connection.
pub(crate) struct H2 {
    sender: SendRequest<StreamBody<ReceiverStream<Chunk>>>,
    token: Option<&'static str>,
}

/// A request in progress. Its body stays open until `finish` is called.
pub(crate) struct Open {
    body: Option<mpsc::Sender<Chunk>>,
    pending: Option<JoinHandle<hyper::Result<Response<Incoming>>>>,
    response: Option<Response<Incoming>>,
}

impl Cluster {
    /// Starts a node with TLS, and with the operators `ann`, `bob` and `root`.
    pub(crate) async fn secure(change: fn(&mut ServerConfig)) -> Cluster {
        let mut cluster = Cluster::new(1).configure(change);
        let certs = cluster.path("certs");
        let authority = CertificateAuthority::create(&cluster.path(""), "test").unwrap();
        authority.issue(&Holder::Node(1), &[], valid_for(24 * HOUR), &certs).unwrap();
        std::fs::create_dir(cluster.path("client")).unwrap();
        std::fs::copy(certs.join("ca.crt"), cluster.path("client/ca.crt")).unwrap();
        cluster.configs[0].tls.certs = Some(certs);
        let cluster = cluster.start().await;
        for name in ["root", "ann", "bob"] {
            cluster.add_principal(name, "operator").await;
        }
        cluster
    }

    /// Connects to a [secure](Self::secure) node.
    pub(crate) async fn connect(&self, token: Option<&'static str>) -> H2 {
        let tls = ClientTls::open(&self.path("client")).unwrap();
        let stream = TcpStream::connect(self.address()).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls.config()));
        let stream = connector.connect("localhost".try_into().unwrap(), stream).await.unwrap();
        H2::over(Stream::Tls(Box::new(stream.into())), token).await
    }
}

impl H2 {
    pub(crate) async fn plain(server: &RunningServer) -> H2 {
        H2::over(
            Stream::Plain(TcpStream::connect(server.api_address().unwrap()).await.unwrap()),
            None,
        )
        .await
    }

    async fn over(stream: Stream, token: Option<&'static str>) -> H2 {
        let mut builder = Builder::new(TokioExecutor::new());
        // With a small window, a response that is not read soon blocks the server's writes.
        builder.initial_stream_window_size(16 << 10);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        H2 { sender, token }
    }

    /// Sends the head of a request and `first`, the beginning of its body.
    pub(crate) fn open(
        &self,
        method: &str,
        path: &str,
        media_type: &str,
        first: impl Into<Bytes>,
    ) -> Open {
        let mut request = Request::builder().method(method).uri(format!("http://localhost{path}"));
        if let Some(token) = self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let (body, chunks) = mpsc::channel(1);
        body.try_send(Ok(Frame::data(first.into()))).unwrap();
        let request = request.header("content-type", media_type);
        let request = request.body(StreamBody::new(ReceiverStream::new(chunks))).unwrap();
        let pending = Some(tokio::spawn(self.sender.clone().send_request(request)));
        Open { body: Some(body), pending, response: None }
    }

    pub(crate) fn get(&self, path: &str) -> Open {
        self.open("GET", path, JSON, "").finish()
    }

    pub(crate) fn post(&self, path: &str, body: &str) -> Open {
        self.open("POST", path, JSON, body.to_owned()).finish()
    }
}

impl Open {
    /// Ends the request body.
    pub(crate) fn finish(mut self) -> Open {
        self.body = None;
        self
    }

    /// Waits for the head of the response, and returns its status.
    pub(crate) async fn status(&mut self) -> u16 {
        if let Some(pending) = self.pending.take() {
            self.response = Some(bounded(pending).await.unwrap().unwrap());
        }
        self.response.as_ref().unwrap().status().as_u16()
    }

    /// Reads until the response contains `text` or ends. Returns its headers and data as text.
    pub(crate) async fn read_until(&mut self, text: &str) -> String {
        let status = self.status().await;
        let response = self.response.as_mut().unwrap();
        let mut all = format!("{status} {:?}\n", response.headers());
        bounded(async {
            while text.is_empty() || !all.contains(text) {
                match response.body_mut().frame().await.map(|frame| frame.map(Frame::into_data)) {
                    Some(Ok(Ok(data))) => all.push_str(&String::from_utf8_lossy(&data)),
                    Some(Ok(Err(_trailers))) => {}
                    Some(Err(error)) => return write!(all, "\nbroken: {error}").unwrap(),
                    None => return,
                }
            }
        })
        .await;
        all
    }

    /// Reads the rest of the response.
    pub(crate) async fn read(&mut self) -> String {
        self.read_until("").await
    }

    /// Reads the rest of the response, and checks that it ends with the error `code`.
    pub(crate) async fn ends_with(&mut self, code: &str, what: &str) -> String {
        let all = self.read().await;
        let tail = String::from_utf8_lossy(&all.as_bytes()[all.len().saturating_sub(2_000)..])
            .into_owned();
        assert!(
            tail.contains(&format!(r#""code":"{code}""#)),
            "{what} must end with {code}: {tail}"
        );
        all
    }
}
