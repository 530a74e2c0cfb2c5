//! Checks that the binary accepts the flags, settings and health probes of the deployment files in
//! `deploy/`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use quorate_client::ClientTls;

use crate::support::run::{binary, quorate, write};
use crate::support::server::Server;

fn file(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../deploy").join(name);
    std::fs::read_to_string(path).expect("the file is part of the project")
}

/// Makes the certificates of the nodes 1 to 3, each in a directory `node-ID`.
fn certificates(dir: &Path) -> String {
    let certs = dir.join("certs").to_string_lossy().into_owned();
    quorate(&["cert", "init", "--dir", &certs]).check(0, &[]);
    quorate(&["cert", "node", "1", "2", "3", "--dir", &certs]).check(0, &[]);
    certs
}

/// The settings that a node receives from the arguments of `quorate server`, and from
/// `QUORATE_CERTS`.
fn settings(arguments: &[String], certs: &str) -> impl Fn(&str) -> String + use<> {
    let (server, flags) = arguments.split_first().expect("there is a command");
    assert_eq!(server, "server");
    let dump = ["config", "dump", "-o", "json"].map(str::to_owned);
    let output = binary(&[&dump[..], flags].concat()).env("QUORATE_CERTS", certs).output();
    let run = crate::support::run::Run::of(&output.expect("the binary runs"));
    let all = run.check(0, &[]).json();
    move |key| {
        let found = all.as_array().and_then(|all| all.iter().find(|setting| setting["key"] == key));
        found.and_then(|setting| setting["value"].as_str()).expect("the setting exists").to_owned()
    }
}

#[test]
fn the_unit_starts_the_node_that_the_certificate_names() {
    let dir = tempfile::tempdir().expect("a directory");
    let own = format!("{}/node-2", certificates(dir.path()));
    let here = |text: &str| text.replace("/etc/quorate", &dir.path().to_string_lossy());
    write(
        dir.path(),
        "quorate.toml",
        here(&file("quorate.toml")).replace("/certs\"", "/certs/node-2\""),
    );
    let unit = file("quorate.service");
    let value =
        |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)).expect("the unit has it");
    let command = here(value("ExecStart=/usr/bin/quorate "));
    let setting = settings(&command.split(' ').map(str::to_owned).collect::<Vec<_>>(), "");
    assert_eq!([setting("node.id"), setting("tls.certs")], ["2", &own]);
    assert_eq!(setting("listen.api"), "10.0.0.2:7480");
    assert_eq!(setting("node.data_dir"), format!("/var/lib/{}", value("StateDirectory=")));
}

/// Kubernetes probes present no client certificate, and use the IP address of the pod as the host.
#[test]
#[ignore = "needs server processes"]
fn a_node_with_tls_passes_the_probes_and_the_image_health_check() {
    let dir = tempfile::tempdir().expect("a directory");
    let own = format!("{}/node-1", certificates(dir.path()));
    let server =
        Server::start(&["--data-dir", &dir.path().join("data").to_string_lossy(), "--certs", &own]);
    let outsider = dir.path().join("outsider");
    std::fs::create_dir(&outsider).expect("a directory");
    std::fs::copy(format!("{own}/ca.crt"), outsider.join("ca.crt")).expect("it can be copied");
    let status = |path: &str| status(&server.api, &outsider, path);
    assert_eq!(status("/metrics"), "401");
    assert_eq!(status("/livez"), "200");

    let image = file("Dockerfile");
    let check = image
        .lines()
        .find_map(|line| line.split_once("CMD [\"quorate\", "))
        .expect("it has a check")
        .1;
    let check: Vec<String> =
        serde_json::from_str(&format!("[{check}")).expect("a list of arguments");
    let check =
        [&["--certs", &own][..], &check.iter().map(String::as_str).collect::<Vec<_>>()].concat();
    server.run(&check).check(0, &["out:n1"]);
    assert!(
        image.contains("cargo build --locked --profile dist"),
        "the image must be a release build"
    );
}

/// The status of the response to `GET path` over TLS.
pub(crate) fn status(address: &str, certs: &Path, path: &str) -> String {
    let config = ClientTls::open(certs).expect("the directory is whole").config();
    let name = "127.0.0.1".try_into().expect("an address");
    let mut tls = rustls::ClientConnection::new(Arc::new(config), name).expect("the settings fit");
    let mut connection = TcpStream::connect(address).expect("the node listens");
    let mut stream = rustls::Stream::new(&mut tls, &mut connection);
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\n\r\n").expect("it reads");
    let mut response = [0; 12];
    stream.read_exact(&mut response).expect("it responds");
    String::from_utf8_lossy(&response).split(' ').nth(1).expect("a status").to_owned()
}
