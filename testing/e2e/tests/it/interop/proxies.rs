//! Batches, the feed and health checks behind reverse proxies.
//!
//! The configurations are those of `docs/guides/proxies.md`, which leave buffering at its defaults.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc;

use quorate_e2e::fault::proxy::{Mesh, Rule};
use quorate_e2e::process::Daemon;
use quorate_e2e::{Cluster, cli, data, free_address, http, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use super::tools::{documented, installed, python, run, script, single_node};

const PROXIES: [fn(Cluster) -> Proxy; 4] =
    [Proxy::nginx, Proxy::haproxy, Proxy::caddy, Proxy::traefik];
const METHODS: [&str; 4] = ["GET", "POST", "PUT", "DELETE"];

/// A reverse proxy in front of a cluster.
struct Proxy {
    address: String,
    _process: Daemon,
    _dir: TempDir,
    cluster: Cluster,
}

impl Proxy {
    /// Writes `config` to `file` in a new directory, and runs `command` there. The addresses of the
    /// documentation, and `$dir`, are replaced in `config` and `args`.
    fn start(
        cluster: Cluster,
        mut command: Command,
        args: &[&str],
        file: &str,
        config: &str,
    ) -> Proxy {
        let dir = tempfile::tempdir().unwrap();
        let address = free_address().unwrap();
        let expand = |text: &str| {
            let (host, port) = address.split_once(':').unwrap();
            let text = text.replace("127.0.0.1", host).replace(":8080", &format!(":{port}"));
            let text = (0..3).fold(text, |text, node| {
                text.replace(
                    &format!("10.0.0.{}:7480", node + 1),
                    cluster.api(node % cluster.size()),
                )
            });
            text.replace("$dir", dir.path().to_str().unwrap())
        };
        // On a busy host, a health check could take the only node out of service.
        let is_kept = |line: &&str| {
            cluster.size() > 1 || !(line.contains("health") || line.contains("check"))
        };
        let config: String = config.split_inclusive('\n').filter(is_kept).collect();
        std::fs::write(dir.path().join(file), expand(&config)).unwrap();
        command.args(args.iter().map(|arg| expand(arg))).current_dir(&dir).env("HOME", dir.path());
        let mut process = Daemon::spawn(&mut command).unwrap();
        process.wait_until(|| http::is_ok(&address, "/readyz")).unwrap();
        Proxy { address, _process: process, _dir: dir, cluster }
    }

    fn nginx(cluster: Cluster) -> Proxy {
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
            http {{
                access_log off;
                client_body_temp_path temp; proxy_temp_path temp;
                fastcgi_temp_path temp; scgi_temp_path temp; uwsgi_temp_path temp;
                {}
            }}",
            documented("guides/proxies.md", "nginx")
        );
        let args = ["-e", "stderr", "-p", "$dir", "-c", "nginx.conf"];
        Proxy::start(cluster, Command::new("nginx"), &args, "nginx.conf", &config)
    }

    fn haproxy(cluster: Cluster) -> Proxy {
        let config = documented("guides/proxies.md", "haproxy");
        let args = ["-db", "-f", "haproxy.cfg"];
        Proxy::start(cluster, Command::new("haproxy"), &args, "haproxy.cfg", &config)
    }

    fn caddy(cluster: Cluster) -> Proxy {
        let config = format!("{{\nadmin off\n}}\n{}", documented("guides/proxies.md", "caddyfile"));
        let command = Command::new(installed("conda/bin/caddy"));
        Proxy::start(cluster, command, &["run"], "Caddyfile", &config)
    }

    fn traefik(cluster: Cluster) -> Proxy {
        let args = [
            "--entrypoints.web.address=127.0.0.1:8080",
            "--providers.file.filename=routes.yml",
            "--global.checknewversion=false",
        ];
        let command = Command::new(installed("conda/bin/traefik"));
        Proxy::start(
            cluster,
            command,
            &args,
            "routes.yml",
            &documented("guides/proxies.md", "yaml"),
        )
    }

    /// Sends a request to which a node responds with 404. Returns the status and the response.
    fn request_missing(&self, method: &str) -> (Option<u16>, String) {
        let (path, body) = match method {
            "POST" => ("/v1/machines/missing/instances", "{}"),
            "PUT" => ("/v1/missing", "{}"),
            _ => ("/v1/machines/missing/instances/1", ""),
        };
        let headers = [("Content-Type", "application/json")];
        let response = http::request(&self.address, method, path, &headers, body).unwrap();
        (http::status(&response), response)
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
        let args = [
            "-o",
            "json",
            "propose",
            "incident",
            "--create",
            "--file",
            &rows,
            "--rejected",
            &rejected,
        ];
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
    Proxy::nginx(single_node()).check_batches(&["--body-limit"]);
}

#[test]
#[ignore = "needs HAProxy and python3"]
fn batches_through_haproxy() {
    Proxy::haproxy(single_node()).check_batches(&[]);
}

/// Caddy 2.11 discards part of the request body once the response has begun.
#[test]
#[ignore = "needs Caddy and python3"]
fn batches_through_caddy() {
    Proxy::caddy(single_node()).check_batches(&[]);
}

/// Traefik 3.7 does the same as Caddy.
#[test]
#[ignore = "needs Traefik and python3"]
fn batches_through_traefik() {
    Proxy::traefik(single_node()).check_batches(&[]);
}

#[test]
#[ignore = "needs Caddy"]
fn import_through_caddy_on_a_slow_link() {
    Proxy::caddy(single_node()).check_import_on_a_slow_link();
}

/// nginx 1.22 buffers a response unless it has `X-Accel-Buffering: no`.
#[test]
#[ignore = "needs nginx and httpx-sse"]
fn feed_through_nginx() {
    Proxy::nginx(single_node()).check_feed();
}

#[test]
#[ignore = "needs HAProxy and httpx-sse"]
fn feed_through_haproxy() {
    Proxy::haproxy(single_node()).check_feed();
}

#[test]
#[ignore = "needs Caddy and httpx-sse"]
fn feed_through_caddy() {
    Proxy::caddy(single_node()).check_feed();
}

#[test]
#[ignore = "needs Traefik and httpx-sse"]
fn feed_through_traefik() {
    Proxy::traefik(single_node()).check_feed();
}

#[test]
#[ignore = "needs nginx, HAProxy, Caddy and Traefik"]
fn every_proxy_stops_using_a_dead_node() {
    let mut cluster = Cluster::start(3).unwrap();
    for start in PROXIES {
        let follower = (cluster.leader().unwrap() + 1) % 3;
        let mut proxy = start(cluster);
        proxy.cluster.kill(follower).unwrap();
        // The requests are concurrent, so that they arrive before a health check has failed.
        std::thread::scope(|scope| {
            for method in METHODS.repeat(10) {
                let proxy = &proxy;
                scope.spawn(move || {
                    let (status, response) = proxy.request_missing(method);
                    assert_eq!(status, Some(404), "{method}: {response}");
                });
            }
        });
        cluster = proxy.cluster;
        cluster.start_node(follower).unwrap();
        cluster.wait_ready(follower).unwrap();
    }
}

/// By default, nginx 1.22 repeats a PUT or a DELETE on the next node, even after it has sent it.
#[test]
#[ignore = "needs nginx, HAProxy, Caddy and Traefik"]
fn every_proxy_repeats_only_reads_that_a_node_has_received() {
    let mut cluster = Cluster::start(3).unwrap();
    cluster.kill(0).unwrap();
    cluster.wait_leader(1, |leader| leader != 0).unwrap();
    let dropped = drop_requests(TcpListener::bind(cluster.api(0)).unwrap());
    for start in PROXIES {
        for method in METHODS {
            // Each method needs a new proxy, because a proxy may avoid a node after one failure.
            let proxy = start(cluster);
            let (status, response) = wait_for("the request is dropped", || {
                let response = proxy.request_missing(method);
                Ok((dropped.try_iter().count() > 0).then_some(response))
            })
            .unwrap();
            let expected = if method == "GET" { 404 } else { 502 };
            assert_eq!(status, Some(expected), "{method}: {response}");
            cluster = proxy.cluster;
        }
    }
}

/// Acts as a node that passes its health checks, and dies during any other request. Reports each
/// such request before it closes the connection.
fn drop_requests(listener: TcpListener) -> mpsc::Receiver<()> {
    let (sender, dropped) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            if head.starts_with("GET /readyz") {
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n");
            } else if head.contains("missing") {
                let _ = sender.send(());
            }
        }
    });
    dropped
}
