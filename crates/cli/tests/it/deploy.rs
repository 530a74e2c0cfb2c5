//! Checks that the binary accepts the flags, settings and health probes of the deployment files in
//! `deploy/`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use quorate_client::ClientTls;
use yaml_rust2::{Yaml, YamlLoader};

use crate::support::run::{binary, quorate, write};
use crate::support::server::Server;

fn file(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy").join(name);
    std::fs::read_to_string(path).expect("the file is part of the project")
}

/// Makes the certificates of the nodes 1 to 3, each in a directory `node-ID`.
fn certificates(dir: &Path) -> String {
    let certs = dir.join("certs").to_string_lossy().into_owned();
    quorate(&["cert", "init", "--dir", &certs]).check(0, &[]);
    quorate(&["cert", "node", "1", "2", "3", "--dir", &certs]).check(0, &[]);
    certs
}

/// The settings that a node gets from the arguments of `quorate server`, and from `QUORATE_CERTS`.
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

/// Parses the manifest `kubernetes/quorate.yaml` and returns its Kubernetes objects.
fn objects() -> Vec<Yaml> {
    YamlLoader::load_from_str(&file("kubernetes/quorate.yaml")).expect("it is YAML")
}

/// The `spec` of the Kubernetes object with the given kind and name.
fn spec<'a>(objects: &'a [Yaml], kind: &str, name: &str) -> &'a Yaml {
    let is_it = |one: &&Yaml| text(&one["kind"]) == kind && text(&one["metadata"]["name"]) == name;
    &objects.iter().find(is_it).unwrap_or_else(|| panic!("there is no {kind} {name}"))["spec"]
}

/// Returns the first element of the YAML array `list` whose field `name` has the given value.
fn named<'a>(list: &'a Yaml, name: &str) -> &'a Yaml {
    let mut all = list.as_vec().expect("a list").iter();
    all.find(|one| text(&one["name"]) == name).unwrap_or_else(|| panic!("there is no {name}"))
}

fn text(yaml: &Yaml) -> &str {
    yaml.as_str().unwrap_or_else(|| panic!("{yaml:?} is no text"))
}

#[test]
fn each_pod_starts_the_node_that_its_secret_names() {
    let dir = tempfile::tempdir().expect("a directory");
    let certs = certificates(dir.path());
    let objects = objects();
    let set = spec(&objects, "StatefulSet", "quorate");
    let (pod, peers) = (&set["template"]["spec"], text(&set["serviceName"]));
    // A node is ready only after it has reached its peers. So the pods must start in parallel and
    // have DNS names before they are ready.
    let service = spec(&objects, "Service", peers);
    assert_eq!(service["publishNotReadyAddresses"].as_bool(), Some(true));
    for name in [peers, "quorate"] {
        assert_eq!(text(&spec(&objects, "Service", name)["ipFamilyPolicy"]), "PreferDualStack");
    }
    assert_eq!(text(&set["podManagementPolicy"]), "Parallel");

    let container = named(&pod["containers"], "quorate");
    let mounted = |volume: &str| text(&named(&container["volumeMounts"], volume)["mountPath"]);
    let port =
        |name: &str| named(&container["ports"], name)["containerPort"].as_i64().expect("a number");
    let (api, peer) = (port("api"), port("peer"));
    for id in 1..=set["replicas"].as_i64().expect("a number") {
        let name = format!("quorate-{}", id - 1);
        assert_eq!(text(&named(&pod["volumes"], &name)["secret"]["secretName"]), name);
        // Imitate the pod's Kubernetes Secret with a directory that contains the node's
        // certificates and `quorate.toml`.
        let secret = format!("{certs}/node-{id}");
        write(Path::new(&secret), "quorate.toml", file("kubernetes/quorate.toml"));
        let here = |value: &Yaml| {
            text(value).replace("$(POD_NAME)", &name).replace(mounted(&name), &secret)
        };
        let arguments =
            container["args"].as_vec().expect("a list").iter().map(here).collect::<Vec<_>>();
        let setting =
            settings(&arguments, &here(&named(&container["env"], "QUORATE_CERTS")["value"]));

        assert_eq!([setting("node.id"), setting("tls.certs")], [id.to_string(), secret]);
        let listens = [setting("listen.api"), setting("listen.peer")];
        assert_eq!(listens, [format!("[::]:{api}"), format!("[::]:{peer}")]);
        let own = format!("{id}={name}.{peers}:{peer}/{name}.{peers}:{api}");
        assert!(
            setting("cluster.members").split(',').any(|member| member == own),
            "{own} is no member"
        );
        assert!(
            Path::new(&setting("node.data_dir")).starts_with(mounted("data")),
            "the data has no volume"
        );
        spec(&objects, "Service", &setting("listen.hosts"));
    }
}

/// Kubernetes probes present no client certificate, and use the IP address of the pod as the host.
#[test]
fn a_node_with_tls_passes_the_probes_and_the_image_health_check() {
    let dir = tempfile::tempdir().expect("a directory");
    let own = format!("{}/node-1", certificates(dir.path()));
    let server =
        Server::start(&["--data-dir", &dir.path().join("data").to_string_lossy(), "--certs", &own]);
    let outsider = dir.path().join("outsider");
    std::fs::create_dir(&outsider).expect("a directory");
    std::fs::copy(format!("{own}/ca.crt"), outsider.join("ca.crt")).expect("it can be copied");
    let status = |path: &str| status(server.address(), &outsider, path);
    assert_eq!(status("/metrics"), "401");
    let objects = objects();
    let pod = &spec(&objects, "StatefulSet", "quorate")["template"]["spec"];
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let request = &named(&pod["containers"], "quorate")[probe]["httpGet"];
        assert_eq!([text(&request["scheme"]), text(&request["port"])], ["HTTPS", "api"], "{probe}");
        let response = status(text(&request["path"]));
        // The node may have no leader yet.
        assert!(
            response == "200" || probe == "readinessProbe" && response == "503",
            "{probe}: {response}"
        );
    }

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
