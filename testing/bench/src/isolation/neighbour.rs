//! The `neighbour` benchmark. One principal sends the most expensive valid requests and reads no
//! response, while another one writes and reads.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use hyper::Method;
use quorate_e2e::ClusterOptions;
use quorate_tls::ClientTls;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::harness::cluster::{self, Cluster, ClusterArgs};
use crate::harness::http::{Connection, JSON};
use crate::harness::{micros, production, runtime};
use crate::report::percentile;

#[derive(Args)]
pub(crate) struct NeighbourArgs {
    /// Duration of the attack, in seconds
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// The setting `limits.memory`, in MiB
    #[arg(long, default_value_t = 1_024)]
    memory: u64,
    /// Number of connections for each kind of request
    #[arg(long, default_value_t = 32)]
    connections: u64,
    /// Send only these kinds of request
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "batches,polls,lists,watches,reads,fan-outs"
    )]
    kinds: Vec<String>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const INSTANCES: usize = 200;
/// How long a connection stays open without being read.
const HOLD: Duration = Duration::from_secs(5);
const NDJSON: &str = "application/x-ndjson";

/// Each event evaluates a long guard, and creates a task whose input is the whole context.
const HEAVY: &str = r#"
format = 1
machine = "heavy"
version = 1
initial = "Open"
context.rows = { type = "json" }
context.numbers = { type = "list", items = "int" }
[states.Open]
invoke = { task = "work", onDone = "Open" }
on.touch = { target = "Open", reenter = true, guard = "ctx.numbers.all(x, x >= 0)" }
"#;

const RECURSION: &str = r#"
format = 1
machine = "page"
version = 1
initial = "Visiting"
states.Visiting.invoke = { machine = "page", forEach = "1000", onDone = "Done" }
states.Visiting.on.cancel = "Done"
states.Done.type = "final"
"#;

/// Opens the connections of one principal.
#[derive(Clone)]
struct Principal {
    connector: TlsConnector,
    address: String,
}

impl Principal {
    fn new(certs: &Path, address: &str) -> Result<Principal> {
        let mut config = ClientTls::open(certs)?.config();
        config.alpn_protocols.clear();
        Ok(Principal { connector: Arc::new(config).into(), address: address.to_owned() })
    }

    async fn connect(&self, receive_buffer_bytes: u32) -> Result<TlsStream<TcpStream>> {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(receive_buffer_bytes)?;
        let stream = socket.connect(self.address.parse()?).await?;
        stream.set_nodelay(true)?;
        Ok(self.connector.connect(stream.peer_addr()?.ip().into(), stream).await?)
    }
}

pub(crate) fn measure(args: &NeighbourArgs, dir: &Path) -> Result<()> {
    let certs = dir.join("certs");
    production::certificates(&certs)?;
    let cluster = Cluster::start_with(ClusterOptions {
        size: args.cluster.nodes.into(),
        certs: Some(certs.clone()),
        env: vec![("QUORATE_LIMITS__MEMORY".to_owned(), format!("{}MiB", args.memory))],
        ..cluster::options(Some(&args.cluster.binary()?), dir)?
    })?;
    let server = &cluster.servers[0];
    let empty_mib = server.peak_mib()?;
    let neighbour = Principal::new(&certs.join("neighbour"), &server.address)?;
    let victim = Principal::new(&certs.join("client"), &server.address)?;
    // The attack has its own runtime, so that it does not delay the measurement within this process.
    let attacker = runtime()?;
    attacker.block_on(prepare(&neighbour))?;
    let mut attacks = JoinSet::new();
    for kind in &args.kinds {
        let request: Arc<[u8]> = request(kind)?.into();
        for _ in 0..args.connections {
            attacks.spawn_on(attack(neighbour.clone(), Arc::clone(&request)), attacker.handle());
        }
    }
    let duration = Duration::from_secs(args.seconds);
    std::thread::scope(|scope| {
        scope.spawn(|| attacker.block_on(async { sleep(duration).await }));
        runtime()?.block_on(use_normally(&victim, duration))
    })?;
    let allowed_mib = args.memory + empty_mib;
    println!("peak memory: {}; allowed: {allowed_mib} MiB", cluster.peak_memory()?);
    Ok(())
}

/// Returns a context of about 60 KB in small records, which take the most memory when parsed.
fn context() -> Value {
    json!({ "rows": vec![vec![json!({ "q": 1 }); 2_200]; 3], "numbers": vec![1; 3_000] })
}

async fn prepare(neighbour: &Principal) -> Result<()> {
    let mut connection = Connection::over(neighbour.connect(1 << 20).await?).await?;
    for (machine, definition) in [("heavy", HEAVY), ("page", RECURSION)] {
        let path = format!("/v1/machines/{machine}");
        connection.send(Method::PUT, &path, "application/toml", definition.into()).await?;
    }
    for id in 0..INSTANCES {
        let body = json!({ "id": id.to_string(), "context": context() }).to_string();
        connection.send(Method::POST, "/v1/machines/heavy/instances", JSON, body.into()).await?;
    }
    let touch = r#"{"event":"touch"}"#;
    connection
        .send(Method::POST, "/v1/machines/heavy/instances/0/proposals", JSON, touch.into())
        .await
        .map(drop)
}

/// Returns the most expensive request of a kind.
fn request(kind: &str) -> Result<Vec<u8>> {
    let instances =
        |len| (0..len).map(|n| json!({ "machine": "heavy", "id": (n % INSTANCES).to_string() }));
    let (line, media_type, body) = match kind {
        // Lines with different actors cannot share a log entry.
        "batches" => {
            let lines = instances(4_096).enumerate().map(|(number, mut line)| {
                line["event"] = "touch".into();
                line["actor"] = (number / 16).to_string().into();
                format!("{line}\n")
            });
            ("POST /v1/proposals", NDJSON, lines.collect())
        }
        "polls" => {
            let poll = json!({ "worker": "w", "tasks": ["work"], "max": 1_000 });
            ("POST /v1/machines/heavy/tasks/poll?wait=5s", JSON, poll.to_string())
        }
        "lists" => {
            ("GET /v1/machines/heavy/instances?limit=1000&context=true", JSON, String::new())
        }
        "watches" => ("GET /v1/watch?from=oldest", JSON, String::new()),
        "reads" => (
            "POST /v1/reads",
            JSON,
            json!({ "reads": Vec::from_iter(instances(1_000)) }).to_string(),
        ),
        "fan-outs" => ("POST /v1/machines/page/instances", JSON, "{}".to_owned()),
        _ => anyhow::bail!("unknown kind of request: {kind}"),
    };
    let head =
        format!("host: localhost\r\ncontent-type: {media_type}\r\ncontent-length: {}", body.len());
    Ok(format!("{line} HTTP/1.1\r\n{head}\r\n\r\n{body}").into())
}

/// Sends `request` again and again, each time on a new connection that it does not read.
async fn attack(neighbour: Principal, request: Arc<[u8]>) {
    loop {
        let send = async {
            let mut stream = neighbour.connect(4 << 10).await?;
            stream.write_all(&request).await?;
            stream.flush().await?;
            std::future::pending::<Result<()>>().await
        };
        // The server may close the connection of a request that it refuses.
        if timeout(HOLD.mul_f64(2.0 * fastrand::f64()), send).await.is_ok() {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Creates and reads instances, without retries, and prints the latencies.
async fn use_normally(victim: &Principal, duration: Duration) -> Result<()> {
    let mut connection = Connection::over(victim.connect(1 << 20).await?).await?;
    let mut latencies = [Vec::new(), Vec::new()];
    let mut errors = Vec::new();
    let end = Instant::now() + duration;
    while Instant::now() < end {
        let id = latencies[0].len();
        let create = (Method::POST, "instances".to_owned(), format!(r#"{{"id":"{id}"}}"#));
        let get = (Method::GET, format!("instances/{id}"), String::new());
        for ((method, path, body), latencies) in [create, get].into_iter().zip(&mut latencies) {
            let started = Instant::now();
            let path = format!("/v1/machines/lifecycle/{path}");
            errors.extend(connection.send(method, &path, JSON, body.into()).await.err());
            latencies.push(micros(started.elapsed()));
        }
        sleep(Duration::from_millis(10)).await;
    }
    for (latencies, kind) in latencies.iter_mut().zip(["writes", "reads"]) {
        latencies.sort_unstable();
        let [p50, p99, max] =
            [500, 990, 1_000].map(|at| f64::from(percentile(latencies, at)) / 1e3);
        println!("{} {kind}: p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms", latencies.len());
    }
    ensure!(
        errors.is_empty(),
        "{} requests have failed, the first with: {}",
        errors.len(),
        errors[0]
    );
    Ok(())
}
