//! TLS between the nodes of a cluster, and between clients and nodes.
//!
//! Each side is configured with one directory, laid out like a Kubernetes TLS secret:
//!
//! - `ca.crt`: the CA that signs all certificates of the cluster
//! - `tls.crt`: the certificate of this node or client
//! - `tls.key`: its private key
//!
//! A certificate names its holder by URI: `quorate://DOMAIN/node/3` or
//! `quorate://DOMAIN/client/alice`. Nodes check this name rather than the address, so a node keeps
//! its certificate when it moves. The operator chooses the domain; unlike the cluster id, it
//! survives a restore.
//!
//! [`Tls`] is a node's side and `ClientTls` a client's. Both need the feature `rustls`. With the
//! feature `issue`, the crate can also create certificates.

#[cfg(feature = "rustls")]
mod directory;
#[cfg(not(feature = "rustls"))]
mod disabled;
#[cfg(feature = "rustls")]
mod expiry;
#[cfg(feature = "issue")]
pub mod issue;
mod name;
#[cfg(feature = "rustls")]
mod provider;
mod stream;
#[cfg(feature = "rustls")]
mod tls;
mod types;

#[cfg(not(feature = "rustls"))]
pub use disabled::{PeerCertificate, Tls, reload_periodically, tls_failure};
pub use name::{Holder, Name};
pub use stream::Stream;
pub use types::{Expiry, TlsError, TlsFailure};
#[cfg(feature = "rustls")]
pub use {
    directory::{ClientTls, tls_failure},
    provider::install_default_provider,
    tls::{PeerCertificate, Tls, reload_periodically},
};
