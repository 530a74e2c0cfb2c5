//! The errors and plain data that exist with and without the feature `rustls`.

/// Why a TLS directory or certificate cannot be used. The message includes advice for the operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(crate) String);

/// The failure of a connection because of TLS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFailure {
    /// Why the TLS connection failed, as a message for the user.
    pub reason: String,
    /// Whether the other side has refused this side's certificate, or required a missing one. If
    /// true, the other side has not read any request.
    pub refused: bool,
    /// Whether the other side's certificate is from a CA that this side does not trust.
    pub unknown_issuer: bool,
}

/// The `notAfter` times of a node's certificates, in seconds since the Unix epoch.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Expiry {
    /// The node's own certificate.
    pub certificate_s: Option<u64>,
    /// The first to expire among the CA that signed it and any intermediate CAs. `None` for an
    /// X.509 v1 root without intermediates.
    pub ca_s: Option<u64>,
}
