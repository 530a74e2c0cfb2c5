//! Mutual TLS between nodes.
//!
//! Each node has a directory with `ca.crt`, `tls.crt` and `tls.key`, like a Kubernetes TLS secret.
//! Its certificate names it by the URI `quorate://DOMAIN/node/ID`, and not by its address. The
//! feature `certificates` adds a `CertificateAuthority` that writes such directories.
//!
//! # Cryptography
//!
//! Quorate uses the default provider of rustls if the process has installed one, and otherwise the
//! one that rustls was compiled with, preferring aws-lc-rs. If your application does not use rustls
//! itself, enable the feature `ring`; without a provider, [`Tls::open`] returns an error.
//!
//! # Examples
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate::tls::{CertificateAuthority, Holder, Tls, valid_for};
//! # use quorate::{Node, testing::Counter};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let root = tempfile::tempdir()?;
//! # let [ca_dir, certs_dir, data_dir] = ["ca", "certs", "data"].map(|name| root.path().join(name));
//! // Create the CA once, and keep its directory away from the nodes.
//! let ca = CertificateAuthority::create(&ca_dir, "orders")?;
//! let one_year = valid_for(Duration::from_secs(365 * 24 * 3_600));
//! ca.issue(&Holder::Node(1), &[], one_year, &certs_dir)?;
//!
//! // On node 1:
//! let tls = Tls::open(&certs_dir)?;
//! assert_eq!(tls.name().to_string(), "quorate://orders/node/1");
//! let node = Node::builder(&data_dir).tls(tls).start(Counter::default()).await?;
//! # node.stop().await?;
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "certificates")]
pub use quorate_tls::issue::{CertificateAuthority, valid_for};
pub use quorate_tls::{Expiry, Holder, Name, Tls, TlsError};
