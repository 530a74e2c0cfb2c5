//! Batches, the feed and health checks behind reverse proxies.
//!
//! Each proxy gets the smallest configuration that forwards requests, so its defaults apply.

use std::process::Command;

use quorate_e2e::fault::proxy::{Mesh, Rule};
use quorate_e2e::process::Daemon;
use quorate_e2e::{Cluster, cli, data, free_address, http};
use serde_json::Value;
use tempfile::TempDir;

use super::tools::{grpc_project, installed, python, run, script, single_node};

/// A reverse proxy in front of a single node.
struct Proxy {
    address: String,
    _process: Daemon,
    _dir: TempDir,
    cluster: Cluster,
}

impl Proxy {
    /// Writes `config` to `file` in a new directory, and runs `command` there. Placeholders such as
    /// `$listen` are replaced in `config` and `args`.
    fn start(mut command: Command, args: &[&str], file: &str, config: &str) -> Proxy {
        let (cluster, dir, address) =
            (single_node(), tempfile::tempdir().unwrap(), free_address().unwrap());
        let expand = |text: &str| {
            let text = text.replace("$listen", &address).replace("$node", cluster.api(0));
            let (host, port) = address.split_once(':').unwrap();
            text.replace("$host", host)
                .replace("$port", port)
                .replace("$dir", dir.path().to_str().unwrap())
        };
        std::fs::write(dir.path().join(file), expand(config)).unwrap();
        command.args(args.iter().map(|arg| expand(arg))).current_dir(&dir).env("HOME", dir.path());
        let mut process = Daemon::spawn(&mut command).unwrap();
        process.wait_until(|| http::is_ok(&address, "/readyz")).unwrap();
        Proxy { address, _process: process, _dir: dir, cluster }
    }

    fn nginx() -> Proxy {
        let config = "daemon off; master_process off; pid nginx.pid; events {}
            http {
                access_log off;
                client_body_temp_path temp; proxy_temp_path temp;
                fastcgi_temp_path temp; scgi_temp_path temp; uwsgi_temp_path temp;
                server { listen $listen; location / { proxy_pass http://$node; } }
            }";
        Proxy::start(
            Command::new("nginx"),
            &["-e", "stderr", "-p", "$dir", "-c", "nginx.conf"],
            "nginx.conf",
            config,
        )
    }

    /// The timeouts are those of Debian's `haproxy.cfg`. HAProxy itself has no defaults for them.
    fn haproxy() -> Proxy {
        Proxy::haproxy_with(
            "timeout client 50s\ntimeout server 50s\nbind $listen\nserver node $node",
        )
    }

    fn haproxy_with(settings: &str) -> Proxy {
        let config = format!("listen quorate\nmode http\ntimeout connect 5s\n{settings}\n");
        Proxy::start(Command::new("haproxy"), &["-db", "-f", "haproxy.cfg"], "haproxy.cfg", &config)
    }

    fn caddy() -> Proxy {
        let config = "{\nadmin off\n}\n:$port {\nbind $host\nreverse_proxy $node\n}\n";
        Proxy::start(Command::new(installed("conda/bin/caddy")), &["run"], "Caddyfile", config)
    }

    fn traefik() -> Proxy {
        let config = "http:
          routers: { quorate: { rule: 'PathPrefix(`/`)', service: quorate } }
          services: { quorate: { loadBalancer: { servers: [{ url: 'http://$node' }] } } }";
        let args = [
            "--entrypoints.web.address=$listen",
            "--providers.file.filename=routes.yml",
            "--global.checknewversion=false",
        ];
        Proxy::start(Command::new(installed("conda/bin/traefik")), &args, "routes.yml", config)
    }

    fn check_batches(&self, options: &[&str]) {
        run(python()
            .arg(script("batches.py"))
            .args([&self.address, self.cluster.api(0)])
            .args(options));
    }

    fn check_feed(&self) {
        run(python().arg(script("feed_httpx.py")).arg(format!("http://{}", self.address)));
    }

    fn check_import_on_a_slow_link(&self) {
        let mesh = Mesh::start(&[free_address().unwrap(), self.address.clone()]).unwrap();
        mesh.link(0, 1).set(Rule::rate(200 * 1024));
        let endpoint = format!("http://{}", mesh.address(0, 1).unwrap());
        let dir = tempfile::tempdir().unwrap();
        let [definition, rows, rejected] =
            [data("incident.toml"), data("incidents-sample.csv"), dir.path().join("rejected.csv")]
                .map(|path| path.display().to_string());

        let output = self.cluster.cli(&["apply", &definition]).unwrap();
        assert!(output.status.success(), "{output:?}");
        let args =
            ["-o", "json", "import", &rows, "--machine", "incident", "--rejected", &rejected];
        let output = cli(&endpoint, &args).unwrap();
        assert!(output.status.success(), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let expected = std::fs::read(data("incidents-sample-expected.json")).unwrap();
        let expected: Value = serde_json::from_slice(&expected).unwrap();
        for count in ["committed", "rejected"] {
            assert_eq!(report[count], expected[count], "{report}");
        }
    }
}

#[test]
#[ignore = "needs nginx and python3"]
fn batches_through_nginx() {
    Proxy::nginx().check_batches(&["--body-limit"]);
}

#[test]
#[ignore = "needs HAProxy and python3"]
fn batches_through_haproxy() {
    Proxy::haproxy().check_batches(&[]);
}

/// Caddy 2.11 discards part of the request body once the response has begun
/// (`findings/proxies-drop-request-body.sh`).
#[test]
#[ignore = "needs Caddy and python3"]
fn batches_through_caddy() {
    Proxy::caddy().check_batches(&[]);
}

/// Traefik 3.7 does the same as Caddy.
#[test]
#[ignore = "needs Traefik and python3"]
fn batches_through_traefik() {
    Proxy::traefik().check_batches(&[]);
}

#[test]
#[ignore = "needs Caddy"]
fn import_through_caddy_on_a_slow_link() {
    Proxy::caddy().check_import_on_a_slow_link();
}

/// nginx 1.22 buffers a response unless it has `X-Accel-Buffering: no`.
#[test]
#[ignore = "needs nginx and httpx-sse"]
fn feed_through_nginx() {
    Proxy::nginx().check_feed();
}

#[test]
#[ignore = "needs HAProxy and httpx-sse"]
fn feed_through_haproxy() {
    Proxy::haproxy().check_feed();
}

#[test]
#[ignore = "needs Caddy and httpx-sse"]
fn feed_through_caddy() {
    Proxy::caddy().check_feed();
}

#[test]
#[ignore = "needs Traefik and httpx-sse"]
fn feed_through_traefik() {
    Proxy::traefik().check_feed();
}

/// HAProxy 2.6 closes a stream that carries no data. Its timeouts are shortened to save time.
#[test]
#[ignore = "needs HAProxy and grpcio-tools"]
fn an_idle_grpc_watch_survives_haproxy_and_resumes() {
    let proxy = Proxy::haproxy_with(
        "timeout client 15s\ntimeout server 15s\nbind $listen\nserver node $node proto h2",
    );
    let dir = grpc_project();
    run(python()
        .arg(script("grpc_python.py"))
        .args(["idle-watch", &proxy.address])
        .current_dir(&dir));
}

/// By default, Envoy 1.40 sends the name of its upstream cluster as the host of a health check.
#[test]
fn probes_accept_any_host_but_the_api_does_not() {
    let cluster = single_node();
    let status = |path: &str| {
        let headers = [("Host", "quorate_cluster"), ("User-Agent", "Envoy/HC")];
        http::status(&http::request(cluster.api(0), "GET", path, &headers, "").unwrap())
    };
    assert_eq!(
        ["/readyz", "/livez", "/v1/machines"].map(status),
        [Some(200), Some(200), Some(421)]
    );
}
