//! Replaces the items that need rustls when that feature is off, so that their users need no `cfg`.
//! No [`Tls`] can be created, so an `Option<Tls>` is always `None`.
#![expect(missing_docs, reason = "the items that these replace are documented")]

use std::convert::Infallible;
use std::io;

use tokio::net::TcpStream;

use crate::{Expiry, Holder, Name, Stream, TlsError, TlsFailure};

#[derive(Clone, Debug)]
pub struct Tls(Infallible);

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerCertificate {
    pub holder: Holder,
}

impl Tls {
    pub fn expiry(&self) -> Expiry {
        match self.0 {}
    }

    pub fn name(&self) -> Name {
        match self.0 {}
    }

    pub fn check_node(&self, _: u64) -> Result<(), TlsError> {
        match self.0 {}
    }

    pub async fn accept_node(&self, _: TcpStream) -> io::Result<(Stream, PeerCertificate)> {
        match self.0 {}
    }

    pub async fn connect_node(&self, _: TcpStream) -> io::Result<(Stream, PeerCertificate)> {
        match self.0 {}
    }

    pub async fn until_invalid(&self, _: &PeerCertificate) -> TlsError {
        match self.0 {}
    }
}

pub async fn reload_periodically(_: Tls) {}

pub fn tls_failure(_: &(dyn std::error::Error + 'static)) -> Option<TlsFailure> {
    None
}
