//! Certificates and servers that were not set up with `quorate cert`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_tls::{ClientTls, Tls, tls_failure};
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use rustls::crypto::ring::kx_group;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::pair;

const NODE: &str = "quorate://orders/node/1";
const BOTH: &[ExtendedKeyUsagePurpose] = &[ServerAuth, ClientAuth];

/// A CA with P-384 keys that signs whatever it is asked to.
struct ForeignCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl ForeignCa {
    fn new() -> ForeignCa {
        ForeignCa::expiring_in(2090)
    }

    fn expiring_in(year: i32) -> ForeignCa {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, format!("CA {year}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let issuer = CertifiedIssuer::self_signed(params, key()).expect("a CA");
        ForeignCa { issuer, dir: tempfile::tempdir().expect("a directory") }
    }

    /// Writes a TLS directory with a certificate for `localhost` and `uri` that expires in 2080.
    fn issue(&self, uri: &str, usages: &[ExtendedKeyUsagePurpose]) -> PathBuf {
        let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a host name");
        params.subject_alt_names.push(SanType::URI(uri.try_into().expect("ASCII")));
        params.extended_key_usages = usages.to_vec();
        params.not_after = rcgen::date_time_ymd(2080, 1, 1);
        let key = key();
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        let dir = tempfile::tempdir_in(&self.dir).expect("a directory").keep();
        let files = [
            ("ca.crt", self.issuer.pem()),
            ("tls.crt", certificate.pem()),
            ("tls.key", key.serialize_pem()),
        ];
        for (name, text) in files {
            std::fs::write(dir.join(name), text).expect("the directory is writable");
        }
        dir
    }
}

fn key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key")
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name)
}

fn localhost() -> ServerName<'static> {
    ServerName::try_from("localhost").expect("a host name")
}

/// The cases whose error is missing or lacks the expected text.
fn mismatches<T>(
    open: impl Fn(&Path) -> Result<T, quorate_tls::TlsError>,
    cases: &[(PathBuf, &str)],
) -> Vec<String> {
    let outcomes = cases.iter().map(|(dir, expected)| {
        (open(dir).map_or_else(|error| error.to_string(), |_| "accepted".to_owned()), expected)
    });
    let unexpected = outcomes.filter(|(outcome, expected)| !outcome.contains(**expected));
    unexpected
        .map(|(outcome, expected)| format!("expected {expected:?}, got {outcome:?}"))
        .collect()
}

#[test]
fn a_node_names_the_problem_of_an_unusable_certificate_at_startup() {
    let ca = ForeignCa::new();
    let wrong_key = ca.issue(NODE, BOTH);
    std::fs::write(wrong_key.join("tls.key"), key().serialize_pem()).expect("the file is writable");
    let cases = [
        (ca.issue(NODE, BOTH), "accepted"),
        // Without the extension, a certificate is valid for every purpose (RFC 5280, 4.2.1.12).
        (ca.issue(NODE, &[]), "accepted"),
        (ca.issue("spiffe://orders/1", BOTH), "quorate://DOMAIN/node/ID"),
        (ca.issue(NODE, &[ServerAuth]), "lacks the extended key usage clientAuth"),
        (ca.issue(NODE, &[ClientAuth]), "lacks the extended key usage serverAuth"),
        (fixture("p521-ca"), "signed with an unsupported algorithm"),
        (fixture("p521-key"), "tls.key has an unsupported algorithm"),
        (wrong_key, "tls.key does not match tls.crt"),
    ];
    assert_eq!(mismatches(Tls::open, &cases), [""; 0]);
}

#[test]
fn a_client_names_the_problem_of_an_unusable_certificate_at_startup() {
    let ca = ForeignCa::new();
    let alice = "quorate://orders/client/alice";
    let cases = [
        (ca.issue(alice, &[ClientAuth]), "accepted"),
        (ca.issue("spiffe://orders/alice", &[ClientAuth]), "quorate://DOMAIN/client/NAME"),
        (ca.issue(alice, &[ServerAuth]), "lacks the extended key usage clientAuth"),
        (fixture("p521-ca"), "signed with an unsupported algorithm"),
        (fixture("p521-key"), "tls.key has an unsupported algorithm"),
    ];
    assert_eq!(mismatches(ClientTls::open, &cases), [""; 0]);
}

/// Regression test: the node completed the handshake and then closed the connection without a
/// word, so the client could not even tell whether its request had been read.
#[tokio::test]
async fn a_client_of_another_domain_learns_that_its_certificate_was_rejected() {
    let ca = ForeignCa::new();
    let node = Tls::open(&ca.issue(NODE, BOTH)).expect("a usable certificate");
    let client = ClientTls::open(&ca.issue("quorate://jobs/client/alice", BOTH))
        .expect("a usable certificate");
    let (near, far) = pair().await;
    let call = async {
        TlsConnector::from(Arc::new(client.config()))
            .connect(localhost(), near)
            .await?
            .read_u8()
            .await
    };
    let (accepted, called) = tokio::join!(async { node.accept_client(far).await.map(drop) }, call);
    let logged = accepted.expect_err("another domain").to_string();
    assert!(logged.contains("the domain jobs, not orders"), "{logged}");
    let failure = tls_failure(&called.expect_err("no response")).expect("a TLS alert");
    assert!(failure.refused && failure.reason.contains("quorate://"), "{failure:?}");
}

#[tokio::test]
async fn a_server_that_only_supports_p384_is_reached() {
    let ca = ForeignCa::new();
    let dir = ca.issue("https://example.com", &[ServerAuth]);
    let client = ClientTls::open(&ca.issue("quorate://jobs/client/alice", BOTH)).expect("a CA");
    for version in rustls::ALL_VERSIONS {
        let (near, far) = pair().await;
        let (accepted, connected) = tokio::join!(
            acceptor(&dir, version).accept(far),
            TlsConnector::from(Arc::new(client.config())).connect(localhost(), near),
        );
        assert!(accepted.is_ok() && connected.is_ok(), "{version:?}: {:?}", accepted.err());
    }
}

#[test]
fn the_expiry_is_that_of_the_certificate_and_of_the_ca_that_signed_it() {
    let [old, signer, new] = [2050, 2060, 2070].map(ForeignCa::expiring_in);
    let dir = signer.issue(NODE, BOTH);
    let bundle = [&old, &signer, &new].map(|ca| ca.issuer.pem()).concat();
    std::fs::write(dir.join("ca.crt"), bundle).expect("the file is writable");
    let start_of = |year| u64::try_from(rcgen::date_time_ymd(year, 1, 1).unix_timestamp()).ok();
    let expiry = Tls::open(&dir).expect("a usable certificate").expiry();
    assert_eq!((expiry.certificate_s, expiry.ca_s), (start_of(2080), start_of(2060)));
}

/// A server with the certificate in `dir` whose only key exchange group is P-384.
fn acceptor(dir: &Path, version: &'static rustls::SupportedProtocolVersion) -> TlsAcceptor {
    #[expect(deprecated, reason = "the provider that Quorate uses")]
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups = vec![kx_group::SECP384R1];
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[version])
        .expect("a supported version")
        .with_no_client_auth()
        .with_single_cert(
            vec![CertificateDer::from_pem_file(dir.join("tls.crt")).expect("a certificate")],
            PrivateKeyDer::from_pem_file(dir.join("tls.key")).expect("a key"),
        );
    TlsAcceptor::from(Arc::new(config.expect("they match")))
}
