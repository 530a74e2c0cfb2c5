//! Selects the cryptography provider of rustls.

use std::sync::Arc;

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;

use crate::types::TlsError;

/// Returns the process's default provider if one is installed, or else one that rustls was compiled
/// with. It installs nothing, so the application can still do that later.
pub(crate) fn provider() -> Result<Arc<CryptoProvider>, TlsError> {
    if let Some(installed) = CryptoProvider::get_default() {
        return Ok(Arc::clone(installed));
    }
    let mut provider = compiled_in::provider().ok_or_else(|| TlsError(NO_PROVIDER.into()))?;
    // P-384 is slow, so it comes last. Some servers and clients support nothing else.
    provider.kx_groups.sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    Ok(Arc::new(provider))
}

/// Makes the provider that rustls was compiled with the process's default, unless it has one
/// already. Libraries that build their own TLS settings, such as `reqwest`, need a default.
pub fn install_default_provider() {
    if let Ok(provider) = provider() {
        let _ = Arc::unwrap_or_clone(provider).install_default();
    }
}

/// Finds the providers that any crate of the application has enabled in rustls. `cfg` cannot see
/// the features of another crate, and rustls's own lookup panics unless there is exactly one.
#[allow(dead_code, deprecated, unused_imports, reason = "depends on the features of rustls")]
mod compiled_in {
    mod absent {
        pub(super) fn default_provider() -> Option<rustls::crypto::CryptoProvider> {
            None
        }
    }
    use {absent as aws_lc_rs, absent as ring};

    #[allow(clippy::useless_conversion, reason = "depends on the features of rustls")]
    pub(super) fn provider() -> Option<rustls::crypto::CryptoProvider> {
        // This import shadows each alias of `absent` for which rustls has a module.
        use rustls::crypto::*;
        Option::from(aws_lc_rs::default_provider()).or_else(|| ring::default_provider().into())
    }
}

const NO_PROVIDER: &str = "rustls has no cryptography provider: enable the feature `ring` of \
    `quorate` or `quorate-client`, or `aws_lc_rs` of `rustls`, or call \
    `CryptoProvider::install_default` first";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(feature = "ring")]
    fn an_installed_provider_takes_precedence() {
        let mut custom = Arc::unwrap_or_clone(provider().expect("ring is enabled"));
        assert_eq!(custom.kx_groups.pop().map(|group| group.name()), Some(NamedGroup::secp384r1));
        let groups = custom.kx_groups.len();
        custom.install_default().expect("the lookup has installed nothing");
        assert_eq!(provider().expect("one is installed").kx_groups.len(), groups);
    }

    #[test]
    #[cfg(not(feature = "ring"))]
    fn a_missing_provider_is_an_error() {
        assert_eq!(crate::ClientTls::system().err(), Some(TlsError(NO_PROVIDER.into())));
    }
}
