//! Reads the files of a TLS folder and checks certificates.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::ring::kx_group;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme, version,
};

use crate::name::{Holder, Name};
use crate::tls::Shown;

/// Why a folder of certificates cannot be used, with advice for the operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(crate) String);

/// The contents of `ca.crt`, and of `tls.crt` and `tls.key` if they exist.
#[derive(PartialEq, Eq)]
pub(crate) struct Files {
    authority: Vec<u8>,
    own: Option<(Vec<u8>, Vec<u8>)>,
}

/// The TLS configurations of a node, built from its certificate files.
pub(crate) struct Loaded {
    pub(crate) files: Files,
    pub(crate) own: Name,
    own_chain: Vec<CertificateDer<'static>>,
    pub(crate) authority: Arc<Authority>,
    /// The TLS configuration for connections from other nodes.
    pub(crate) from_nodes: Arc<ServerConfig>,
    /// The TLS configuration for connections to other nodes.
    pub(crate) to_nodes: Arc<ClientConfig>,
    /// The TLS configuration for connections from clients.
    pub(crate) from_clients: Arc<ServerConfig>,
}

/// The certificate authority that signs all certificates of the cluster.
#[derive(Debug)]
pub(crate) struct Authority {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Files {
    /// Reads `ca.crt`, `tls.crt` and `tls.key` from `folder`. A client needs only `ca.crt`.
    pub(crate) fn read(folder: &Path) -> Result<Files, TlsError> {
        let authority = read(&folder.join(CA_FILE))?;
        let (certificate, key) = (folder.join(CERTIFICATE_FILE), folder.join(KEY_FILE));
        let has_own = certificate.exists() || key.exists();
        let own = if has_own { Some((read(&certificate)?, read(&key)?)) } else { None };
        Ok(Files { authority, own })
    }
}

/// Reads a small file.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let wrong = |what: String| {
        TlsError(format!("{}: {what}; `quorate cert` makes the files of a TLS folder", path.display()))
    };
    let file = std::fs::File::open(path).map_err(|error| wrong(error.to_string()))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| wrong(error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(wrong(format!("it has more than {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// The certificates in a file.
fn certificates(bytes: &[u8], file: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>();
    let found =
        found.map_err(|error| TlsError(format!("{file} is not a certificate in PEM form: {error}")))?;
    if found.is_empty() { Err(TlsError(format!("{file} holds no certificate"))) } else { Ok(found) }
}

fn own_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(bytes)
        .map_err(|error| TlsError(format!("{KEY_FILE} is not a private key in PEM form: {error}")))
}

/// The certificates of a client.
#[derive(Clone, Debug)]
pub struct ClientTls(Arc<ClientConfig>);

impl ClientTls {
    /// Reads a folder. It needs only `ca.crt`; with `tls.crt` and `tls.key` the client presents its certificate.
    ///
    /// # Errors
    /// If a file is missing or invalid.
    pub fn open(folder: &Path) -> Result<ClientTls, TlsError> {
        let in_folder = |error: TlsError| TlsError(format!("{}: {error}", folder.display()));
        client_config(folder).map(|config| ClientTls(Arc::new(config))).map_err(in_folder)
    }

    /// TLS settings for servers outside of the cluster: trusts the certificate authorities in the file `roots`.
    ///
    /// # Errors
    /// If the file is missing or has no certificates.
    pub fn public(roots: &Path) -> Result<ClientTls, TlsError> {
        let bytes =
            std::fs::read(roots).map_err(|error| TlsError(format!("{}: {error}", roots.display())))?;
        let mut trusted = RootCertStore::empty();
        trusted.add_parsable_certificates(certificates(&bytes, &roots.to_string_lossy())?);
        let builder =
            ClientConfig::builder_with_provider(provider()).with_protocol_versions(rustls::ALL_VERSIONS);
        let builder = builder.expect("the provider has the suites of these versions");
        Ok(ClientTls(Arc::new(builder.with_root_certificates(trusted).with_no_client_auth())))
    }

    /// The settings for the TLS library.
    pub fn config(&self) -> ClientConfig {
        (*self.0).clone()
    }
}

/// The default trusts no certificate authority, so every TLS connection fails.
impl Default for ClientTls {
    fn default() -> ClientTls {
        let builder =
            ClientConfig::builder_with_provider(provider()).with_protocol_versions(rustls::ALL_VERSIONS);
        let builder = builder.expect("the provider has the suites of these versions");
        ClientTls(Arc::new(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth()))
    }
}

#[expect(
    deprecated,
    reason = "the other provider has post-quantum algorithms, and takes a minute to compile"
)]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // Key exchange with P-384 costs milliseconds and another round trip. Servers would choose it if they could, so it is not offered.
    provider.kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    Arc::new(provider)
}

fn client_config(folder: &Path) -> Result<ClientConfig, TlsError> {
    let files = Files::read(folder)?;
    let authority = Authority::new(&files.authority)?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&authority.provider))
        .with_safe_default_protocol_versions()
        .map_err(unfit)?
        .with_root_certificates(Arc::clone(&authority.roots));
    match files.own {
        None => Ok(builder.with_no_client_auth()),
        Some((chain, key)) => builder
            .with_client_auth_cert(certificates(&chain, CERTIFICATE_FILE)?, own_key(&key)?)
            .map_err(unfit),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn unfit(error: Error) -> TlsError {
    TlsError(format!("{CERTIFICATE_FILE} and {KEY_FILE} cannot be used: {error}"))
}

impl Loaded {
    /// Validates the certificate files of a node, and builds its TLS configurations.
    pub(crate) fn new(files: Files) -> Result<Loaded, TlsError> {
        let Some((chain, key)) = &files.own else {
            return Err(TlsError(format!(
                "a node needs {CERTIFICATE_FILE} and {KEY_FILE} beside {CA_FILE}; `quorate cert node` makes them"
            )));
        };
        let authority = Arc::new(Authority::new(&files.authority)?);
        let own_chain = certificates(chain, CERTIFICATE_FILE)?;
        if let Ok(Name { holder: holder @ Holder::Client(_), .. }) = name_in(&own_chain) {
            return Err(TlsError(format!(
                "{CERTIFICATE_FILE} is for {holder}, and a node needs its own: give it the folder that `quorate cert node` makes"
            )));
        }
        let own = authority.check_server(&own_chain, UnixTime::now()).map_err(|error| in_words(&error));
        let own = own.and_then(|()| name_in(&own_chain));
        let own = own.map_err(|why| TlsError(format!("{CERTIFICATE_FILE}: {why}")))?;
        let own_key = own_key(key)?;
        let server = |needs_certificate: bool| {
            let clients = if needs_certificate {
                Arc::clone(&authority.clients)
            } else {
                let (roots, provider) = (Arc::clone(&authority.roots), Arc::clone(&authority.provider));
                let clients = WebPkiClientVerifier::builder_with_provider(roots, provider);
                let clients = clients.allow_unauthenticated().build();
                clients.map_err(|error| TlsError(format!("{CA_FILE}: {error}")))?
            };
            let builder = ServerConfig::builder_with_provider(Arc::clone(&authority.provider));
            let versions = if needs_certificate { &[&version::TLS13][..] } else { rustls::ALL_VERSIONS };
            let builder = builder.with_protocol_versions(versions).map_err(unfit)?;
            let builder = builder.with_client_cert_verifier(clients);
            builder.with_single_cert(own_chain.clone(), own_key.clone_key()).map_err(unfit)
        };
        let mut from_clients = server(false)?;
        from_clients.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let mut to_nodes = ClientConfig::builder_with_provider(Arc::clone(&authority.provider))
            .with_protocol_versions(&[&version::TLS13])
            .map_err(unfit)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&authority) as Arc<dyn ServerCertVerifier>)
            .with_client_auth_cert(own_chain.clone(), own_key.clone_key())
            .map_err(unfit)?;
        to_nodes.enable_sni = false;
        let (from_nodes, from_clients) = (Arc::new(server(true)?), Arc::new(from_clients));
        Ok(Loaded {
            files,
            own,
            own_chain,
            authority,
            from_nodes,
            to_nodes: Arc::new(to_nodes),
            from_clients,
        })
    }

    /// Whether this node's certificate will still be valid after the duration `time`, counted from now.
    pub(crate) fn is_valid_in(&self, time: Duration) -> bool {
        let then = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs()) + time);
        self.authority.check_server(&self.own_chain, then).is_ok()
    }
}

impl Authority {
    fn new(file: &[u8]) -> Result<Authority, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(file, CA_FILE)? {
            roots.add(certificate).map_err(|error| TlsError(format!("{CA_FILE}: {error}")))?;
        }
        let (roots, provider) = (Arc::new(roots), provider());
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let clients = clients.build().map_err(|error| TlsError(format!("{CA_FILE}: {error}")))?;
        Ok(Authority { roots, provider, clients })
    }

    /// Checks that a server's certificate is signed by this certificate authority and is valid at the time `now`.
    pub(crate) fn check_server(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let (own, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &self.roots, others, now, algorithms)
    }

    /// Checks that this authority has signed the certificate of a client, and that it is valid at `now`.
    pub(crate) fn check_client(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let (own, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.clients.verify_client_cert(own, others, now).map(|_| ())
    }
}

impl Authority {
    /// Checks that the certificate from an earlier handshake would still be accepted now.
    pub(crate) fn check(&self, shown: &Shown) -> Result<(), Error> {
        let now = UnixTime::now();
        if shown.by_server {
            self.check_server(&shown.chain, now)
        } else {
            self.check_client(&shown.chain, now)
        }
    }
}

/// The name in a certificate. The caller has checked the signature.
pub(crate) fn name_in(chain: &[CertificateDer<'_>]) -> Result<Name, String> {
    let own = chain.first().ok_or("there is no certificate")?;
    let own = webpki::EndEntityCert::try_from(own).map_err(|error| error.to_string())?;
    let name = own.valid_uri_names().find_map(Name::parse);
    name.ok_or_else(|| {
        "the certificate names no node and no client; `quorate cert` makes one that does".into()
    })
}

/// Verifies that the cluster's certificate authority has signed the certificate of a node. The host name is not checked, because
/// a node may move. The caller checks the node id in the certificate instead.
impl ServerCertVerifier for Authority {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _address: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain: Vec<_> = [own].into_iter().chain(others).map(|one| one.clone().into_owned()).collect();
        self.check_server(&chain, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// The failure of a connection because of TLS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFailure {
    /// Why the TLS connection failed, as a message for the user.
    pub reason: String,
    /// Whether the other side has refused this side's certificate, or required a missing one. If true, the other side has not read any request.
    pub refused: bool,
}

/// Finds the reason for a connection that failed because of TLS. `None` for all other errors.
pub fn tls_failure(error: &(dyn std::error::Error + 'static)) -> Option<TlsFailure> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            use rustls::AlertDescription as Alert;
            let refused = matches!(
                found,
                Error::AlertReceived(
                    Alert::BadCertificate
                        | Alert::UnsupportedCertificate
                        | Alert::CertificateRevoked
                        | Alert::CertificateExpired
                        | Alert::CertificateUnknown
                        | Alert::CertificateRequired
                        | Alert::UnknownCA
                        | Alert::AccessDenied
                )
            );
            return Some(TlsFailure { reason: in_words(found), refused });
        }
        // `io::Error::source` skips the wrapped error and returns that error's source. `get_ref` returns the wrapped error itself.
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        next = inner.map(|inner| inner as &(dyn std::error::Error + 'static)).or_else(|| error.source());
    }
    None
}

/// Turns a TLS error into a message for the user, with advice where possible.
#[expect(clippy::wildcard_enum_match_arm, reason = "the library may add variants")]
pub(crate) fn in_words(error: &Error) -> String {
    use rustls::CertificateError as Wrong;
    let wrong = match error {
        Error::InvalidCertificate(wrong) => wrong,
        Error::InvalidMessage(_) => return "the other side does not use TLS".into(),
        Error::AlertReceived(alert) => {
            return format!("the other side refuses the certificate or the connection ({alert:?})");
        }
        Error::NoCertificatesPresented => return "the other side shows no certificate".into(),
        other => return other.to_string(),
    };
    match wrong {
        Wrong::Expired | Wrong::ExpiredContext { .. } => {
            "the certificate has expired; `quorate cert` makes a new one".into()
        }
        Wrong::NotValidYet | Wrong::NotValidYetContext { .. } => {
            "the certificate is not valid yet; check the clocks of both machines".into()
        }
        // `BadSignature` occurs if another authority with the same name has signed the certificate.
        Wrong::UnknownIssuer | Wrong::BadSignature => {
            format!("the authority in {CA_FILE} has not signed the certificate")
        }
        other => format!("invalid certificate: {other}"),
    }
}

/// The certificate of the authority.
pub(crate) const CA_FILE: &str = "ca.crt";
/// The file with the certificate of this node or client.
pub(crate) const CERTIFICATE_FILE: &str = "tls.crt";
/// The file with the private key of this node or client.
pub(crate) const KEY_FILE: &str = "tls.key";
/// The maximum size of a certificate or key file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
