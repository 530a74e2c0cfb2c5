//! TLS between the nodes of a cluster, and between clients and nodes.
//!
//! A directory holds everything that one side needs, under the names that Kubernetes uses for its secrets:
//!
//! | file | content |
//! |---|---|
//! | `ca.crt` | the certificate of the authority that has signed all certificates of the cluster |
//! | `tls.crt` | the certificate of this node or client |
//! | `tls.key` | its private key |
//!
//! A certificate names its holder by a URI: `quorate://DOMAIN/node/3` or `quorate://DOMAIN/client/alice`. Nodes check this
//! name, not the address, so a node keeps its certificate when it moves. The domain is chosen by the operator and is not the
//! id of the cluster, which changes when a cluster is restored.
//!
//! *Knows nothing of* consensus, messages between nodes, or HTTP.
//!
//! Reading order: `name`, `directory` (the files and their checks), `tls` (connections), `issue` (makes certificates).

#![warn(missing_debug_implementations)]

mod directory;
mod expiry;
#[cfg(feature = "issue")]
pub mod issue;
mod name;
mod stream;
mod tls;

pub use directory::{ClientTls, TlsError, TlsFailure, tls_failure};
pub use expiry::Expiry;
pub use name::{Holder, Name};
pub use stream::Stream;
pub use tls::{PeerCertificate, Tls};
