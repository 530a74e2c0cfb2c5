//! When the certificates of a node expire.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::types::Expiry;

impl Expiry {
    /// `chain` starts with the node's certificate. Each of `issuers` is a root that can verify it.
    pub(crate) fn of<'a>(
        chain: &[CertificateDer<'_>],
        issuers: impl Iterator<Item = &'a CertificateDer<'a>>,
    ) -> Expiry {
        let root = issuers.filter_map(not_after).max();
        Expiry {
            certificate_s: chain.first().and_then(not_after),
            ca_s: chain.iter().skip(1).filter_map(not_after).chain(root).min(),
        }
    }

    /// Whether one of the certificates expires within `time` from now.
    pub(crate) fn is_within(self, time: Duration) -> bool {
        let deadline = UnixTime::now().as_secs() + time.as_secs();
        self.certificate_s.into_iter().chain(self.ca_s).any(|expiry| expiry <= deadline)
    }
}

/// `webpki` has no accessor for the validity period, but reports its end when asked to verify a
/// certificate at a later time. That saves a second X.509 parser, which could disagree with it.
fn not_after(certificate: &CertificateDer<'_>) -> Option<u64> {
    let never = UnixTime::since_unix_epoch(Duration::MAX);
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    match certificate.verify_for_usage(
        &[],
        &[],
        &[],
        never,
        webpki::KeyUsage::server_auth(),
        None,
        None,
    ) {
        Err(webpki::Error::CertExpired { not_after, .. }) => Some(not_after.as_secs()),
        Ok(_) | Err(_) => None,
    }
}
