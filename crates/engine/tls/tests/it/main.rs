//! Certificates that a node must refuse, and certificates that are replaced while connections are
//! open.

mod foreign;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use quorate_tls::issue::{CertificateAuthority, valid_for};
use quorate_tls::{ClientTls, Holder, Stream, Tls};
use rustls::pki_types::ServerName;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// A CA for tests, with a temporary directory for its certificates.
struct Issuer {
    ca: CertificateAuthority,
    dir: TempDir,
}

impl Issuer {
    fn new(domain: &str) -> Issuer {
        let dir = tempfile::tempdir().expect("a directory");
        Issuer { ca: CertificateAuthority::create(dir.path(), domain).expect("a CA"), dir }
    }

    fn directory(&self, holder: &Holder, valid: RangeInclusive<SystemTime>) -> PathBuf {
        let directory = self.dir.path().join(holder.to_string());
        self.ca.issue(holder, &[], valid, &directory).expect("a certificate");
        directory
    }

    fn node(&self, id: u64) -> Tls {
        Tls::open(&self.directory(&Holder::Node(id), valid_for(DAY))).expect("a valid directory")
    }
}

/// Two ends of a new connection.
async fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let near =
        TcpStream::connect(listener.local_addr().expect("it is bound")).await.expect("it listens");
    (near, listener.accept().await.expect("a caller").0)
}

/// Connects to `node` with the certificate of `caller`. Returns the node's error message, or
/// "accepted" and the name in the certificate.
async fn refusal(node: &Tls, caller: &ClientTls) -> String {
    let (near, far) = pair().await;
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(caller.config()));
    let call = async {
        let name = ServerName::try_from("localhost").expect("a name");
        // Read one byte: a TLS client may see only at its first read that the server has refused
        // its certificate.
        if let Ok(mut stream) = connector.connect(name, near).await {
            let _ = stream.read_u8().await;
        }
    };
    let accepting =
        async { node.accept_node(far).await.map(|(_, certificate)| certificate.holder) };
    let (accepted, ()) = tokio::join!(accepting, async {
        tokio::time::timeout(Duration::from_secs(60), call).await.expect("the node responds");
    });
    match accepted {
        Ok(holder) => format!("accepted {holder}"),
        Err(error) => error.to_string(),
    }
}

/// Threat: an attacker without a valid certificate connects to the peer port.
/// Threat (etcd audit, finding 17): certificate verification is disabled in places.
#[tokio::test]
async fn a_node_refuses_wrong_certificates() {
    let ours = Issuer::new("orders");
    let other = Issuer::new("orders");
    let node = ours.node(1);
    let now = SystemTime::now();
    let caller = |issuer: &Issuer, holder: Holder, valid| {
        let directory = issuer.directory(&holder, valid);
        // Make the TLS client trust the node's CA, so that only the node can
        // refuse the handshake.
        std::fs::copy(ours.dir.path().join("ca.crt"), directory.join("ca.crt"))
            .expect("it is copied");
        ClientTls::open(&directory).expect("a client does not check its own certificate")
    };
    let two = Holder::Node(2);
    let without = ours.dir.path().join("without");
    std::fs::create_dir(&without).expect("a directory");
    std::fs::copy(ours.dir.path().join("ca.crt"), without.join("ca.crt")).expect("it is copied");
    let cases = [
        (caller(&ours, two.clone(), valid_for(DAY)), "accepted node 2"),
        (caller(&ours, two.clone(), now - 2 * DAY..=now - DAY), "has expired"),
        (caller(&ours, two.clone(), now + DAY..=now + 2 * DAY), "not valid yet"),
        (caller(&other, two.clone(), valid_for(DAY)), "is not signed by the CA"),
        (ClientTls::open(&without).expect("only the CA"), "presented no certificate"),
        // On the peer port, the TLS layer also accepts a certificate that was issued to an API
        // client and not to a node. The transport refuses that certificate later, because it has no
        // node id.
        (caller(&ours, Holder::Client("alice".into()), valid_for(DAY)), "accepted client alice"),
    ];
    for (caller, words) in cases {
        let message = refusal(&node, &caller).await;
        assert!(message.contains(words), "{words:?} is missing: {message}");
    }
}

/// Regression test: `quorate cert` made the working directory private.
#[test]
fn only_new_directories_and_keys_are_made_private() {
    use std::fs::{Permissions, metadata, set_permissions};
    use std::os::unix::fs::PermissionsExt as _;

    let dir = tempfile::tempdir().expect("a directory");
    set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("it is ours");
    let authority = CertificateAuthority::create(dir.path(), "orders").expect("an authority");
    let valid = valid_for(Duration::from_secs(60));
    authority.issue(&Holder::Node(1), &[], valid, &dir.path().join("n1")).expect("a certificate");
    let mode = |name| metadata(dir.path().join(name)).expect(name).permissions().mode() & 0o777;
    assert_eq!([".", "ca.key", "n1", "n1/tls.key"].map(mode), [0o755, 0o600, 0o700, 0o600]);
}

/// A trusted signature is not enough, because one CA may serve several clusters: the domain
/// in the certificate must match too.
#[tokio::test]
async fn nodes_of_another_domain_are_refused() {
    let (orders, jobs) = (Issuer::new("orders"), Issuer::new("jobs"));
    let both = [&orders, &jobs]
        .map(|issuer| std::fs::read(issuer.dir.path().join("ca.crt")).expect("it is there"));
    let nodes = [(&orders, 1), (&jobs, 2)].map(|(issuer, id)| {
        let directory = issuer.directory(&Holder::Node(id), valid_for(DAY));
        std::fs::write(directory.join("ca.crt"), both.concat()).expect("it is replaced");
        Tls::open(&directory).expect("a valid directory")
    });
    let (near, far) = pair().await;
    let (called, calling) = tokio::join!(nodes[0].accept_node(far), nodes[1].connect_node(near));
    let errors = [called.map(drop), calling.map(drop)]
        .map(|one| one.expect_err("another domain").to_string());
    assert!(
        errors[0].contains("jobs, not orders") && errors[1].contains("orders, not jobs"),
        "{errors:?}"
    );
}

#[tokio::test]
async fn a_node_does_not_start_with_a_certificate_that_others_refuse() {
    let ours = Issuer::new("orders");
    let now = SystemTime::now();
    let error = |holder, valid| match Tls::open(&ours.directory(&holder, valid)) {
        Ok(tls) => tls.check_node(1).expect_err("the wrong certificate").to_string(),
        Err(error) => error.to_string(),
    };
    assert!(error(Holder::Node(1), now - 2 * DAY..=now - DAY).contains("has expired"));
    assert!(error(Holder::Node(2), valid_for(DAY)).contains("is for node 2, but this is node 1"));
    let directory = ours.directory(&Holder::Node(1), valid_for(DAY));
    std::fs::write(directory.join("tls.key"), "no key").expect("it is replaced");
    assert!(
        Tls::open(&directory)
            .expect_err("no key")
            .to_string()
            .contains("tls.key is not a PEM private key")
    );
    std::fs::write(directory.join("ca.crt"), vec![b'x'; 2 << 20]).expect("it is replaced");
    assert!(Tls::open(&directory).expect_err("too large").to_string().contains("larger than"));
}

/// New certificates are used for new connections. An open connection ends if its certificate would
/// be refused now.
///
/// Threat (etcd audit, finding 5): a peer is authenticated once and then trusted forever.
#[tokio::test]
async fn certificates_are_replaced_while_connections_are_open() {
    let old = Issuer::new("orders");
    let new = Issuer::new("orders");
    let nodes = [old.node(1), old.node(2)];
    let (near, far) = pair().await;
    let (called, calling) = tokio::join!(nodes[0].accept_node(far), nodes[1].connect_node(near));
    let (mut stream, certificate) = called.expect("accepted");
    let (mut other, _) = calling.expect("accepted");
    other.write_all(b"hello").await.expect("it is open");
    other.flush().await.expect("it is open");
    let mut text = [0; 5];
    stream.read_exact(&mut text).await.expect("it arrives");
    assert!(matches!(stream, Stream::Tls(_)) && &text == b"hello");

    assert_eq!(nodes[0].reload(), Ok(false), "nothing has changed");
    let directory = old.directory(&Holder::Node(1), valid_for(2 * DAY));
    assert_eq!(nodes[0].reload(), Ok(true), "a renewed certificate");
    let refused = nodes[0].until_invalid(&certificate);
    tokio::pin!(refused);
    let still_valid = tokio::time::timeout(Duration::from_millis(1), &mut refused).await;
    still_valid.expect_err("the CA is the same");

    new.ca.issue(&Holder::Node(1), &[], valid_for(DAY), &directory).expect("a certificate");
    assert_eq!(nodes[0].reload(), Ok(true), "a new CA");
    let reason = tokio::time::timeout(Duration::from_secs(60), refused).await;
    assert!(
        reason.expect("the connection is closed").to_string().contains("is not signed by the CA")
    );
    new.ca.issue(&Holder::Node(3), &[], valid_for(DAY), &directory).expect("a certificate");
    assert!(nodes[0].reload().expect_err("another node").to_string().contains("node/3"));
}
