//! Loads a TLS directory and builds the rustls configurations from it.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    RootCertStore, ServerConfig, SignatureScheme, version,
};

use crate::name::{Holder, Name};
use crate::provider::provider;
use crate::tls::PeerCertificate;
use crate::types::{Expiry, TlsError, TlsFailure};

/// The contents of `ca.crt`, and of `tls.crt` and `tls.key` if they exist.
#[derive(PartialEq, Eq)]
pub(crate) struct Files {
    ca: Vec<u8>,
    own: Option<(Vec<u8>, Vec<u8>)>,
}

/// The TLS configurations of a node, built from its certificate files.
pub(crate) struct NodeConfigs {
    pub(crate) files: Files,
    pub(crate) own: Name,
    pub(crate) expiry: Expiry,
    pub(crate) trust: Arc<TrustStore>,
    /// The TLS configuration for connections from other nodes.
    pub(crate) from_nodes: Arc<ServerConfig>,
    /// The TLS configuration for connections to other nodes.
    pub(crate) to_nodes: Arc<ClientConfig>,
    /// The TLS configuration for connections from clients.
    pub(crate) from_clients: Arc<ServerConfig>,
}

/// The CAs in `ca.crt`.
#[derive(Clone, Debug)]
pub(crate) struct TrustStore {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Files {
    /// Reads `ca.crt`, `tls.crt` and `tls.key` from `directory`. A client needs only `ca.crt`.
    pub(crate) fn read(directory: &Path) -> Result<Files, TlsError> {
        let ca = read(&directory.join(CA_FILE))?;
        let certificate = directory.join(CERTIFICATE_FILE);
        let key = directory.join(KEY_FILE);
        let has_own = certificate.exists() || key.exists();
        let own = if has_own { Some((read(&certificate)?, read(&key)?)) } else { None };
        Ok(Files { ca, own })
    }
}

/// Reads a small file.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let invalid = |what: String| {
        TlsError(format!("{}: {what}; create the TLS files with {ISSUERS}", path.display()))
    };
    let file = std::fs::File::open(path).map_err(|error| invalid(error.to_string()))?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| invalid(error.to_string()))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(invalid(format!("larger than {MAX_FILE_BYTES} bytes")));
    }
    Ok(bytes)
}

/// The certificates in a file.
fn certificates(bytes: &[u8], file: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>();
    let found =
        found.map_err(|error| TlsError(format!("{file} is not a PEM certificate: {error}")))?;
    if found.is_empty() {
        Err(TlsError(format!("{file} contains no certificate")))
    } else {
        Ok(found)
    }
}

fn own_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let key = PrivateKeyDer::from_pem_slice(bytes)
        .map_err(|error| TlsError(format!("{KEY_FILE} is not a PEM private key: {error}")))?;
    match provider()?.key_provider.load_private_key(key.clone_key()) {
        Ok(_) => Ok(key),
        Err(_) => Err(TlsError(format!(
            "{KEY_FILE} has an unsupported algorithm or key size: use {KEY_TYPES}"
        ))),
    }
}

/// The certificates of a client.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    /// The directory that `config` was built from, and its contents at the time.
    source: Option<Arc<(PathBuf, Files)>>,
}

impl std::fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let directory = self.source.as_ref().map(|source| &source.0);
        f.debug_struct("ClientTls").field("directory", &directory).finish_non_exhaustive()
    }
}

impl ClientTls {
    /// Reads a directory. It needs only `ca.crt`; with `tls.crt` and `tls.key` the client presents
    /// its certificate.
    ///
    /// # Errors
    /// If a file is missing or invalid, or if no node would accept the certificate: it has no
    /// `quorate://` name, is not valid for client authentication, or uses an unsupported algorithm.
    pub fn open(directory: &Path) -> Result<ClientTls, TlsError> {
        let in_directory = |error: TlsError| TlsError(format!("{}: {error}", directory.display()));
        let files = Files::read(directory).map_err(in_directory)?;
        let config = Arc::new(client_config(&files).map_err(in_directory)?);
        Ok(ClientTls { config, source: Some(Arc::new((directory.to_owned(), files))) })
    }

    /// Reads the directory again. Returns `None` if its files have not changed, or if these
    /// certificates did not come from [`ClientTls::open`].
    ///
    /// # Errors
    /// As [`ClientTls::open`].
    pub fn reloaded(&self) -> Result<Option<ClientTls>, TlsError> {
        match self.source.as_deref() {
            Some((directory, files)) if Files::read(directory)? != *files => {
                ClientTls::open(directory).map(Some)
            }
            Some(_) | None => Ok(None),
        }
    }

    fn fixed(config: ClientConfig) -> ClientTls {
        ClientTls { config: Arc::new(config), source: None }
    }

    /// TLS settings for a proxy with a public certificate: trusts the system's certificate
    /// authorities, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is set. Those that
    /// cannot be read are logged and left out.
    ///
    /// # Errors
    /// If rustls has no cryptography provider.
    pub fn system() -> Result<ClientTls, TlsError> {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!(%error, "cannot read the system's certificate authorities");
        }
        ClientTls::trusting(found.certs)
    }

    /// TLS settings that trust only these certificate authorities. With none, every connection
    /// fails.
    ///
    /// # Errors
    /// If rustls has no cryptography provider.
    pub fn trusting(authorities: Vec<CertificateDer<'static>>) -> Result<ClientTls, TlsError> {
        let mut trusted = RootCertStore::empty();
        trusted.add_parsable_certificates(authorities);
        let builder = ClientConfig::builder_with_provider(provider()?)
            .with_protocol_versions(rustls::ALL_VERSIONS)
            .map_err(|error| TlsError(error.to_string()))?;
        Ok(ClientTls::fixed(builder.with_root_certificates(trusted).with_no_client_auth()))
    }

    /// Returns the rustls configuration.
    pub fn config(&self) -> ClientConfig {
        (*self.config).clone()
    }
}

fn client_config(files: &Files) -> Result<ClientConfig, TlsError> {
    let trust = TrustStore::new(&files.ca)?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&trust.provider))
        .with_safe_default_protocol_versions()
        .map_err(config_error)?
        .with_root_certificates(Arc::clone(&trust.roots));
    match &files.own {
        None => Ok(builder.with_no_client_auth()),
        Some((chain, key)) => {
            let chain = certificates(chain, CERTIFICATE_FILE)?;
            name_in(&chain).map_err(|why| certificate_error(&why))?;
            // The node decides about issuer and validity: its CAs and its clock may differ from
            // ours.
            if let Err(error) = trust.check_client(&chain, UnixTime::now())
                && let Error::InvalidCertificate(
                    CertificateError::InvalidPurposeContext { .. }
                    | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                    | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
                ) = error
            {
                return Err(certificate_error(&describe(&error)));
            }
            builder.with_client_auth_cert(chain, own_key(key)?).map_err(config_error)
        }
    }
}

fn certificate_error(why: &str) -> TlsError {
    TlsError(format!("{CERTIFICATE_FILE}: {why}"))
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn config_error(error: Error) -> TlsError {
    if matches!(error, Error::InconsistentKeys(_)) {
        return TlsError(format!("{KEY_FILE} does not match {CERTIFICATE_FILE}"));
    }
    TlsError(format!("{CERTIFICATE_FILE} and {KEY_FILE} cannot be used: {}", describe(&error)))
}

impl NodeConfigs {
    /// Validates the certificate files of a node, and builds its TLS configurations.
    pub(crate) fn new(files: Files) -> Result<NodeConfigs, TlsError> {
        let Some((chain, key)) = &files.own else {
            return Err(TlsError(format!(
                "a node needs {CERTIFICATE_FILE} and {KEY_FILE} in addition to {CA_FILE}; create them with {ISSUERS}"
            )));
        };
        let trust = Arc::new(TrustStore::new(&files.ca)?);
        let own_chain = certificates(chain, CERTIFICATE_FILE)?;
        if let Ok(Name { holder: holder @ Holder::Client(_), .. }) = name_in(&own_chain) {
            return Err(TlsError(format!(
                "{CERTIFICATE_FILE} is for {holder}, not for a node; create a node certificate with {ISSUERS}"
            )));
        }
        let own = name_in(&own_chain).map_err(|why| certificate_error(&why))?;
        // A node is the TLS server on some peer connections and the TLS client on others.
        let now = UnixTime::now();
        let checked =
            trust.check_server(&own_chain, now).and_then(|()| trust.check_client(&own_chain, now));
        checked.map_err(|error| certificate_error(&describe(&error)))?;
        let own_key = own_key(key)?;
        let provider = || Arc::clone(&trust.provider);
        let server = |versions, verifier| {
            let builder =
                ServerConfig::builder_with_provider(provider()).with_protocol_versions(versions);
            let builder = builder.map_err(config_error)?.with_client_cert_verifier(verifier);
            builder.with_single_cert(own_chain.clone(), own_key.clone_key()).map_err(config_error)
        };
        let api = Arc::new(ApiVerifier { trust: Arc::clone(&trust), domain: own.domain.clone() });
        let mut from_clients = server(rustls::ALL_VERSIONS, api)?;
        from_clients.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let mut to_nodes = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(TLS13_ONLY)
            .map_err(config_error)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&trust) as _)
            .with_client_auth_cert(own_chain.clone(), own_key.clone_key())
            .map_err(config_error)?;
        to_nodes.enable_sni = false;
        Ok(NodeConfigs {
            expiry: trust.expiry(&own_chain, &certificates(&files.ca, CA_FILE)?, now),
            from_nodes: Arc::new(server(TLS13_ONLY, Arc::clone(&trust.clients))?),
            to_nodes: Arc::new(to_nodes),
            from_clients: Arc::new(from_clients),
            files,
            own,
            trust,
        })
    }
}

impl TrustStore {
    fn new(file: &[u8]) -> Result<TrustStore, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(file, CA_FILE)? {
            roots.add(certificate).map_err(|error| TlsError(format!("{CA_FILE}: {error}")))?;
        }
        let roots = Arc::new(roots);
        let provider = provider()?;
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let clients = clients.build().map_err(|error| TlsError(format!("{CA_FILE}: {error}")))?;
        Ok(TrustStore { roots, provider, clients })
    }

    /// Checks that a server's certificate is signed by a trusted CA and valid at `now`.
    pub(crate) fn check_server(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let (own, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &self.roots, others, now, algorithms)
    }

    /// Checks that a client's certificate is signed by a trusted CA and valid at `now`.
    pub(crate) fn check_client(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let (own, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.clients.verify_client_cert(own, others, now).map(|_| ())
    }
}

impl TrustStore {
    /// When `chain` expires. During a CA rotation `roots` holds several CAs; only those that have
    /// signed the chain count.
    fn expiry(
        &self,
        chain: &[CertificateDer<'_>],
        roots: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Expiry {
        let issuers = roots.iter().filter(|root| {
            let mut alone = RootCertStore::empty();
            alone.add((*root).clone()).is_ok()
                && TrustStore { roots: Arc::new(alone), ..self.clone() }
                    .check_server(chain, now)
                    .is_ok()
        });
        Expiry::of(chain, issuers)
    }

    /// Checks that the certificate from an earlier handshake would still be accepted now.
    pub(crate) fn check(&self, certificate: &PeerCertificate) -> Result<(), Error> {
        let now = UnixTime::now();
        if certificate.by_server {
            self.check_server(&certificate.chain, now)
        } else {
            self.check_client(&certificate.chain, now)
        }
    }
}

/// The name in a certificate. The caller has checked the signature.
pub(crate) fn name_in(chain: &[CertificateDer<'_>]) -> Result<Name, String> {
    let own = chain.first().ok_or("there is no certificate")?;
    let own = webpki::EndEntityCert::try_from(own).map_err(|error| webpki_problem(&error))?;
    let name = own.valid_uri_names().find_map(Name::parse);
    name.ok_or_else(|| {
        "the certificate names no node and no client: it needs a subject alternative name of type URI, \
         quorate://DOMAIN/node/ID or quorate://DOMAIN/client/NAME"
            .into()
    })
}

/// The holder of a certificate that must belong to `domain`. The caller has checked the signature.
pub(crate) fn holder_in(chain: &[CertificateDer<'_>], domain: &str) -> Result<Holder, String> {
    let name = name_in(chain)?;
    if name.domain != domain {
        return Err(format!("the certificate is for the domain {}, not {domain}", name.domain));
    }
    Ok(name.holder)
}

/// Verifies the certificates of clients, including their names. Rejecting a name during the
/// handshake sends the other side an alert, so it knows that no request was read.
#[derive(Debug)]
struct ApiVerifier {
    trust: Arc<TrustStore>,
    domain: String,
}

fn rejected(why: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(TlsError(why)))).into()
}

impl ClientCertVerifier for ApiVerifier {
    /// A client may use a token instead.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.trust.clients.verify_client_cert(own, others, now)?;
        holder_in(std::slice::from_ref(own), &self.domain).map(|_| verified).map_err(rejected)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}

/// Verifies that the cluster's certificate authority has signed the certificate of a node. The host
/// name is not checked, because a node may move. The caller checks the node id in the certificate
/// instead.
impl ServerCertVerifier for TrustStore {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _address: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain: Vec<_> =
            [own].into_iter().chain(others).map(|one| one.clone().into_owned()).collect();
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
                        | Alert::DecryptError
                )
            );
            let unknown_issuer =
                matches!(found, Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer));
            return Some(TlsFailure { reason: describe(found), refused, unknown_issuer });
        }
        // `io::Error::source` skips the wrapped error and returns that error's source. `get_ref`
        // returns the wrapped error itself.
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        next = inner
            .map(|inner| inner as &(dyn std::error::Error + 'static))
            .or_else(|| error.source());
    }
    None
}

/// Turns a TLS error into a message for the user, with advice where possible.
#[expect(clippy::wildcard_enum_match_arm, reason = "the library may add variants")]
pub(crate) fn describe(error: &Error) -> String {
    use rustls::CertificateError as Invalid;
    let invalid = match error {
        Error::InvalidCertificate(invalid) => invalid,
        Error::InvalidMessage(_) => return "the other side does not use TLS".into(),
        Error::AlertReceived(alert) => {
            let hint = alert_hint(*alert);
            return format!(
                "the other side rejected the certificate or the connection ({alert:?}){hint}"
            );
        }
        Error::NoCertificatesPresented => return "the other side presented no certificate".into(),
        other => return other.to_string(),
    };
    match invalid {
        Invalid::Expired | Invalid::ExpiredContext { .. } => {
            format!("the certificate has expired; issue a new one with {ISSUERS}")
        }
        Invalid::NotValidYet | Invalid::NotValidYetContext { .. } => {
            "the certificate is not valid yet; check the clocks of both hosts".into()
        }
        // `BadSignature` occurs if another CA with the same name has signed the certificate.
        Invalid::UnknownIssuer | Invalid::BadSignature => {
            format!("the certificate is not signed by the CA in {CA_FILE}")
        }
        Invalid::InvalidPurposeContext { required, .. } => {
            let is_client = *required == rustls::ExtendedKeyPurpose::ClientAuth;
            let usage = if is_client { "clientAuth" } else { "serverAuth" };
            format!(
                "the certificate lacks the extended key usage {usage}: a client needs clientAuth, a node also serverAuth"
            )
        }
        Invalid::UnsupportedSignatureAlgorithmContext { .. }
        | Invalid::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "the certificate is signed with an unsupported algorithm: the CA must use {KEY_TYPES}, and SHA-256 or SHA-384"
        ),
        Invalid::Other(OtherError(other)) => {
            other.downcast_ref().map_or_else(|| other.to_string(), webpki_problem)
        }
        other => format!("invalid certificate: {other}"),
    }
}

/// Explains the errors that `webpki` only reports by the name of the variant.
#[expect(clippy::wildcard_enum_match_arm, reason = "the library may add variants")]
fn webpki_problem(error: &webpki::Error) -> String {
    match error {
        webpki::Error::UnsupportedCertVersion => {
            "the certificate is not X.509 v3: issue it with extensions, including a quorate:// name"
                .into()
        }
        webpki::Error::CaUsedAsEndEntity => "the certificate is a CA certificate (CA:TRUE)".into(),
        other => format!("invalid certificate: {other}"),
    }
}

/// What a node means by an alert. An alert has no text; only the node's log has the details.
#[expect(clippy::wildcard_enum_match_arm, reason = "most alerts are not about certificates")]
fn alert_hint(alert: rustls::AlertDescription) -> &'static str {
    use rustls::AlertDescription as Alert;
    match alert {
        Alert::UnknownCA => ": it does not trust the CA that signed tls.crt",
        Alert::CertificateExpired => ": by its clock, tls.crt has expired or is not valid yet",
        Alert::UnsupportedCertificate => {
            ": tls.crt lacks the extended key usage clientAuth or serverAuth"
        }
        Alert::DecryptError => {
            ": tls.crt is signed by another CA, or with an unsupported algorithm"
        }
        Alert::CertificateUnknown => {
            ": tls.crt needs a quorate:// name in the cluster's domain; the node's log has details"
        }
        _ => "",
    }
}

/// The protocol versions between nodes.
const TLS13_ONLY: &[&rustls::SupportedProtocolVersion] = &[&version::TLS13];
/// The keys that `ring` can both sign and verify with.
const KEY_TYPES: &str = "ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";
/// What creates certificates, for an operator and for a user of the library.
pub(crate) const ISSUERS: &str = "`quorate cert` or the library's `CertificateAuthority`";
/// The CA certificate.
pub(crate) const CA_FILE: &str = "ca.crt";
/// The file with the certificate of this node or client.
pub(crate) const CERTIFICATE_FILE: &str = "tls.crt";
/// The file with the private key of this node or client.
pub(crate) const KEY_FILE: &str = "tls.key";
/// The maximum size of a certificate or key file, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;
