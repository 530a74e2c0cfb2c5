//! A node's TLS connections, and hot reloading of its certificates.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::directory::{Files, ISSUERS, NodeConfigs, describe, holder_in, tls_failure};
use crate::name::{Holder, Name};
use crate::stream::Stream;
use crate::types::{Expiry, TlsError};

/// A node's certificates. Clones are cheap and share reloads.
///
/// The module `quorate::tls` has an example.
#[derive(Clone)]
pub struct Tls {
    directory: Arc<PathBuf>,
    loaded: Arc<watch::Sender<Arc<NodeConfigs>>>,
    /// The Unix time, in seconds, of the last warning about a client's certificate.
    warned_at_s: Arc<AtomicU64>,
}

impl Tls {
    /// Reads the directory of a node: `ca.crt`, `tls.crt` and `tls.key`.
    ///
    /// # Errors
    /// If a file is missing or invalid, if the node's certificate is not valid now, or if rustls
    /// has no cryptography provider.
    pub fn open(directory: &Path) -> Result<Tls, TlsError> {
        let in_directory = |error: TlsError| TlsError(format!("{}: {error}", directory.display()));
        let loaded = Files::read(directory).and_then(NodeConfigs::new).map_err(in_directory)?;
        Ok(Tls {
            directory: Arc::new(directory.to_owned()),
            loaded: Arc::new(watch::Sender::new(Arc::new(loaded))),
            warned_at_s: Arc::default(),
        })
    }

    /// The name in this node's certificate.
    pub fn name(&self) -> Name {
        self.loaded.borrow().own.clone()
    }

    /// When the certificates in use expire.
    pub fn expiry(&self) -> Expiry {
        self.loaded.borrow().expiry
    }

    /// Checks that the loaded certificate was issued to node `id`.
    ///
    /// # Errors
    /// If it is for another node, or for a client.
    pub fn check_node(&self, id: u64) -> Result<(), TlsError> {
        let own = self.name().holder;
        if own == Holder::Node(id) {
            return Ok(());
        }
        Err(TlsError(format!(
            "the certificate in {} is for {own}, but this is node {id}; create the right one with {ISSUERS}",
            self.directory.display()
        )))
    }

    /// Reloads the certificate files. Returns whether they have changed.
    ///
    /// # Errors
    /// As [`Tls::open`]. Then the old certificates stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let files = Files::read(&self.directory)?;
        if files == self.loaded.borrow().files {
            return Ok(false);
        }
        let loaded = NodeConfigs::new(files)?;
        let before = self.name();
        let after = &loaded.own;
        if before != *after {
            return Err(TlsError(format!(
                "the new certificate is for {after}, the old one for {before}"
            )));
        }
        self.loaded.send_replace(Arc::new(loaded));
        Ok(true)
    }

    /// Accepts the TLS connection of another node. The caller must check that the certificate names
    /// the same node as the transport handshake.
    ///
    /// # Errors
    /// If the other side does not use TLS, or does not present a valid certificate.
    pub async fn accept_node(&self, stream: TcpStream) -> io::Result<(Stream, PeerCertificate)> {
        let loaded = Arc::clone(&self.loaded.borrow());
        let accepted = TlsAcceptor::from(Arc::clone(&loaded.from_nodes)).accept(stream).await;
        let (stream, certificate) = loaded.identify_peer(accepted.map(TlsStream::from))?;
        Ok((stream, certificate.ok_or(io::ErrorKind::PermissionDenied)?))
    }

    /// Encrypts a connection to another node.
    ///
    /// # Errors
    /// As [`Tls::accept_node`].
    pub async fn connect_node(&self, stream: TcpStream) -> io::Result<(Stream, PeerCertificate)> {
        let loaded = Arc::clone(&self.loaded.borrow());
        // The server name is a placeholder that is neither sent nor checked. A peer is identified
        // by the node id in its certificate.
        let address = ServerName::try_from("node").map_err(io::Error::other)?;
        let connected =
            TlsConnector::from(Arc::clone(&loaded.to_nodes)).connect(address, stream).await;
        let (stream, certificate) = loaded.identify_peer(connected.map(TlsStream::from))?;
        Ok((stream, certificate.ok_or(io::ErrorKind::PermissionDenied)?))
    }

    /// Accepts the connection of a client, which may present a certificate.
    ///
    /// # Errors
    /// If the client does not use TLS, or presents an invalid certificate.
    pub async fn accept_client(
        &self,
        stream: TcpStream,
    ) -> io::Result<(Stream, Option<PeerCertificate>)> {
        let loaded = Arc::clone(&self.loaded.borrow());
        let client = stream.peer_addr();
        let accepted = TlsAcceptor::from(Arc::clone(&loaded.from_clients)).accept(stream).await;
        let error = accepted.as_ref().err().and_then(|error| error.get_ref()?.downcast_ref());
        if let (Some(error @ rustls::Error::InvalidCertificate(_)), Ok(client)) = (error, client) {
            // The client only gets an alert code. At most one line a second, as anyone can cause
            // it.
            let now_s = UnixTime::now().as_secs();
            if self.warned_at_s.swap(now_s, Ordering::Relaxed) != now_s {
                tracing::warn!(%client, reason = describe(error), "rejected a client certificate");
            }
        }
        loaded.identify_peer(accepted.map(TlsStream::from))
    }

    /// Waits until the certificate of an open connection has expired or its CA is no longer
    /// trusted, and returns why. Peer connections last for months, so checking in the handshake is
    /// not enough.
    pub async fn until_invalid(&self, certificate: &PeerCertificate) -> TlsError {
        let mut changes = self.loaded.subscribe();
        loop {
            let loaded = Arc::clone(&changes.borrow_and_update());
            if let Err(error) = loaded.trust.check(certificate) {
                return TlsError(describe(&error));
            }
            tokio::select! {
                // `changed` cannot fail, because `self` owns the sender of the channel.
                _ = changes.changed() => {}
                () = tokio::time::sleep(RECHECK_INTERVAL) => {}
            }
        }
    }
}

/// Reloads the directory every ten seconds, so that new certificates need no signal or restart.
/// It needs a Tokio runtime, and never returns.
pub async fn reload_periodically(tls: Tls) {
    let mut last = None;
    let mut warned = false;
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let directory = tls.directory.display();
        // Reload on a blocking thread: if the disk hangs, the async tasks that send heartbeats
        // must keep running.
        let shared = tls.clone();
        let Ok(result) = tokio::task::spawn_blocking(move || shared.reload()).await else {
            continue;
        };
        match &result {
            Ok(true) => tracing::info!(%directory, "reloaded TLS certificates"),
            Ok(false) => {}
            // An error that repeats is logged only the first time.
            Err(error) if last.as_ref() == Some(error) => {}
            Err(error) => {
                tracing::warn!(%directory, %error, "failed to reload TLS certificates; keeping the old ones")
            }
        }
        last = result.err();
        let expires = tls.expiry().is_within(EXPIRY_WARNING);
        if expires && !warned {
            tracing::warn!(%directory, "the certificate or its CA expires within 14 days: renew it");
        }
        warned = expires;
    }
}

/// The certificate that the other side of a connection presented in the TLS handshake.
#[derive(Clone, Debug)]
pub struct PeerCertificate {
    /// The node or client to which the certificate was issued.
    pub holder: Holder,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// Whether the side that presented the certificate is the TLS server of the connection.
    pub(crate) by_server: bool,
}

impl NodeConfigs {
    /// Reads the certificate of the other side of a new connection.
    fn identify_peer(
        &self,
        stream: io::Result<TlsStream<TcpStream>>,
    ) -> io::Result<(Stream, Option<PeerCertificate>)> {
        let refuse = |why: String| io::Error::new(io::ErrorKind::PermissionDenied, why);
        let stream = stream
            .map_err(|error| tls_failure(&error).map_or(error, |failure| refuse(failure.reason)))?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let by_server = matches!(stream, TlsStream::Client(_));
        let stream = Stream::Tls(Box::new(stream));
        if chain.is_empty() {
            return Ok((stream, None));
        }
        let holder = holder_in(&chain, &self.own.domain).map_err(refuse)?;
        Ok((stream, Some(PeerCertificate { holder, chain, by_server })))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// The interval between two reloads of the certificate files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How often the certificate of an open connection is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How long before its certificate expires the node logs a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 3_600);
