//! Three `quorate server` processes, and a load for them. Each concurrent caller has an instance of
//! its own.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hyper::Method;
use hyper::body::Bytes;
use quorate_api::batch::Mutation;
use quorate_client::{Accepted, Client, ClientConfig, ClientError, Endpoint};
use quorate_tls::ClientTls;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic_prost::ProstCodec;

use crate::Load;
use crate::harness::http::{Connection, JSON};
use crate::harness::process::{cpu_us, free_addresses};
use crate::harness::production::{self, TRACED_ONE_IN};
use crate::harness::{collect_latencies, grpc_client, micros, runtime};
use crate::report::Measurement;

/// The events of the built-in machine, which each client proposes in a cycle.
const EVENTS: [&str; 3] = ["start", "stop", "reset"];
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A server process; killed when dropped.
struct Server {
    child: Child,
    /// Connects to this server only.
    client: Client,
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Three running servers, with one state machine instance for each concurrent proposal.
pub(crate) struct ServerCluster {
    servers: Vec<Server>,
    /// The addresses on which the servers listen for clients.
    pub(crate) addresses: Vec<String>,
    client: Client,
    ids: Vec<String>,
}

/// Measures a fresh cluster with `window` proposals in flight over HTTP.
pub(crate) fn measure(load: &Load, window: usize, dir: &Path) -> Result<Measurement> {
    let runtime = runtime()?;
    runtime.block_on(async { ServerCluster::start(load, window, dir).await?.measure(load).await })
}

/// Measures a fresh cluster with `window` proposals in flight on one gRPC stream.
pub(crate) fn measure_stream(load: &Load, window: usize, dir: &Path) -> Result<Measurement> {
    let runtime = runtime()?;
    runtime.block_on(async {
        let cluster = ServerCluster::start(load, window, dir).await?;
        let leader = cluster.client.cluster().await?.leader.context("no leader")?.get();
        let address = &cluster.addresses[usize::try_from(leader)? - 1];
        let before = cluster.totals().await?[0];
        let started = Instant::now();
        let latencies = stream(address, &cluster.ids, load).await?;
        let count = latencies.len() as u64;
        let elapsed = started.elapsed();
        let mut measurement = Measurement::new(window, load.bytes, count, elapsed, latencies);
        measurement.set_totals(cluster.totals().await?[0] - before, 0, 0);
        Ok(measurement)
    })
}

/// Sends proposals on one gRPC stream, with one in flight for each state machine instance in `ids`.
/// Returns the latencies in microseconds.
async fn stream(address: &str, ids: &[String], load: &Load) -> Result<Vec<u32>> {
    let end = Instant::now() + Duration::from_secs_f64(load.seconds);
    let data = format!(r#"{{"filler":"{}"}}"#, "x".repeat(load.bytes.saturating_sub(64)));
    let (sender, lines) = mpsc::channel(ids.len() + 1);
    let line = |index: usize| Line {
        machine: "lifecycle".to_owned(),
        id: ids[index % ids.len()].clone(),
        event: Some(EVENTS[index / ids.len() % EVENTS.len()].to_owned()),
        data: Some(data.clone()),
    };
    let mut sent = VecDeque::new();
    for index in 0..ids.len() {
        sender.send(line(index)).await?;
        sent.push_back(Instant::now());
    }
    let mut stub = grpc_client(address)?;
    stub.ready().await.context("the connection")?;
    let path = "/quorate.v1.Quorate/ProposeAll".parse()?;
    let codec = ProstCodec::<Line, LineResponse>::default();
    let responses =
        stub.streaming(tonic::Request::new(ReceiverStream::new(lines)), path, codec).await?;
    let mut responses = responses.into_inner();
    let mut latencies = Vec::new();
    let mut sender = Some(sender);
    let mut next = ids.len();
    while let Some(response) = responses.message().await? {
        ensure!(
            response.outcome == "committed" && response.line == latencies.len() as u64 + 1,
            "{response:?}"
        );
        let since = sent.pop_front().context("more responses than requests")?;
        latencies.push(micros(since.elapsed()));
        if let Some(open) = sender.take_if(|_| Instant::now() < end) {
            open.send(line(next)).await?;
            sent.push_back(Instant::now());
            next = next + 1;
            sender = Some(open);
        } else {
            sender = None;
        }
    }
    ensure!(sent.is_empty(), "the stream ended with {} responses missing", sent.len());
    Ok(latencies)
}

/// A proposal message of `quorate.proto`, with only the fields that this benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct Line {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(string, optional, tag = "3")]
    event: Option<String>,
    #[prost(string, optional, tag = "6")]
    data: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LineResponse {
    #[prost(string, tag = "1")]
    outcome: String,
    #[prost(uint64, tag = "22")]
    line: u64,
}

impl ServerCluster {
    /// Starts the servers with their data in `dir`. With `load.production`, they use TLS with new
    /// certificates in `dir/certs`.
    pub(crate) async fn start(load: &Load, window: usize, dir: &Path) -> Result<ServerCluster> {
        ServerCluster::start_routed(load, window, dir, &|peer| Ok(peer.to_owned())).await
    }

    /// Like `start`, but the servers connect to each other at the addresses that `route` returns.
    pub(crate) async fn start_routed(
        load: &Load,
        window: usize,
        dir: &Path,
        route: &Route<'_>,
    ) -> Result<ServerCluster> {
        let certificates = load.production.then(|| dir.join("certs"));
        let mut tls = None;
        if let Some(directory) = &certificates {
            production::certificates(directory)?;
            tls = Some(ClientTls::open(&directory.join("client"))?);
        }
        let client = |endpoints: &str| {
            let mut config = ClientConfig::new(Endpoint::parse_list(endpoints)?);
            config.tls.clone_from(&tls);
            // The load exceeds the rate at which the cluster can keep idempotency keys.
            config.generate_keys = false;
            Ok::<_, anyhow::Error>(Client::new(config)?)
        };
        let mut servers = Vec::new();
        let binary = binary(load.quorate.as_deref())?;
        let started = commands(&binary, 3, dir, certificates.as_deref(), route)?;
        let addresses: Vec<String> = started.iter().map(|(_, api)| api.clone()).collect();
        for (mut command, api) in started {
            let client = client(&api)?;
            servers.push(Server { child: command.spawn().context("starting a server")?, client });
        }
        init_cluster(&addresses[0], certificates.as_deref()).await?;
        for server in &servers {
            wait_ready(server).await?;
        }
        let client = client(&addresses.join(","))?;
        let ids = create(&client, window).await?;
        Ok(ServerCluster { servers, addresses, client, ids })
    }

    /// The position of the leader in `addresses`, and its process id.
    pub(crate) async fn leader(&self) -> Result<(usize, u32)> {
        let leader =
            usize::try_from(self.client.cluster().await?.leader.context("no leader")?.get())? - 1;
        Ok((leader, self.servers[leader].child.id()))
    }

    /// Keeps one proposal in flight per instance for `load.seconds`.
    pub(crate) async fn measure(&self, load: &Load) -> Result<Measurement> {
        let before = self.totals().await?;
        let started = Instant::now();
        let scrapes = async {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                for server in &self.servers {
                    // `totals` reports a failed server after the run.
                    let _ = server.client.metrics().await;
                }
            }
        };
        let latencies = tokio::select! {
            latencies = self.propose(load) => latencies?,
            () = scrapes, if load.production => unreachable!("the loop is infinite"),
        };
        let elapsed = started.elapsed();
        let after = self.totals().await?;
        let window = self.ids.len();
        let proposals = latencies.len() as u64;
        let mut measurement = Measurement::new(window, load.bytes, proposals, elapsed, latencies);
        let [cpu_us, fsyncs, bytes_written] = std::array::from_fn(|n| after[n] - before[n]);
        measurement.set_totals(cpu_us, fsyncs, bytes_written);
        Ok(measurement)
    }

    async fn propose(&self, load: &Load) -> Result<Vec<u32>> {
        match load.batch {
            None if load.read => {
                read_loop(&self.addresses[self.leader().await?.0], &self.ids, load).await
            }
            None if load.bare => {
                bare_loop(&self.addresses[self.leader().await?.0], &self.ids, load).await
            }
            None => closed_loop(&self.client, &self.ids, load).await,
            Some(batch) => batch_loop(&self.client, &self.ids, load, batch).await,
        }
    }

    /// Returns the CPU time in microseconds (including this process), the fsyncs and the bytes
    /// written, summed over the servers.
    async fn totals(&self) -> Result<[u64; 3]> {
        let mut totals = [cpu_us(std::process::id())?, 0, 0];
        for server in &self.servers {
            let metrics = server.client.metrics().await?;
            totals[0] += cpu_us(server.child.id())?;
            totals[1] += metric(&metrics, "quorate_fsync_seconds_count")?;
            totals[2] += metric(&metrics, "quorate_log_written_bytes_total")?;
        }
        Ok(totals)
    }
}

/// Maps the address on which a server listens for peers to the address that its peers connect to.
pub(crate) type Route<'a> = dyn Fn(&str) -> Result<String> + 'a;

/// Returns the `quorate` binary to measure: `given`, or else the one next to this program.
pub(crate) fn binary(given: Option<&Path>) -> Result<PathBuf> {
    let binary = given.map_or(std::env::current_exe()?.with_file_name("quorate"), Path::to_owned);
    ensure!(
        binary.exists(),
        "{} does not exist: build it first with `cargo build --release -p quorate-cli`",
        binary.display()
    );
    Ok(std::path::absolute(binary)?)
}

/// The data directory of the server that [`commands`] starts with this id.
pub(crate) fn data_dir(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("n{id}"))
}

/// Returns the commands that start a cluster of `nodes` servers, each with its API address.
pub(crate) fn commands(
    binary: &Path,
    nodes: usize,
    dir: &Path,
    certificates: Option<&Path>,
    route: &Route<'_>,
) -> Result<Vec<(Command, String)>> {
    let addresses = free_addresses(2 * nodes)?;
    let members: Vec<String> = (1..)
        .zip(addresses.chunks(2))
        .map(|(id, pair)| {
            Ok(format!("{{ id = {id}, peer = \"{}\", api = \"{}\" }}", route(&pair[0])?, pair[1]))
        })
        .collect::<Result<_>>()?;
    let members = members.join(", ");
    let collector = certificates.map(|_| production::collector()).transpose()?;
    (1..)
        .zip(addresses.chunks(2))
        .map(|(id, pair)| {
            let config = dir.join(format!("n{id}.toml"));
            let data = data_dir(dir, id);
            let text = format!(
                "[node]\nid = {id}\ndata_dir = \"{}\"\n[cluster]\ntoken = \"bench\"\nmembers = [{members}]\n\
                 [listen]\npeer = \"{}\"\napi = \"{}\"\n[log]\nlevel = \"warn\"\n",
                data.display(),
                pair[0],
                pair[1]
            );
            let more = certificates.zip(collector.as_ref()).map(|(directory, url)| {
                let directory = directory.join(format!("node-{id}"));
                let certs = directory.display();
                format!("[tls]\ncerts = \"{certs}\"\n[traces]\nendpoint = \"{url}\"\nsample_one_in = {TRACED_ONE_IN}\n")
            });
            std::fs::write(&config, text + &more.unwrap_or_default())?;
            let mut command = Command::new(binary);
            command.args(["server", "--config"]).arg(&config).stdin(Stdio::null()).stdout(Stdio::null());
            Ok((command, pair[1].clone()))
        })
        .collect()
}

/// Initializes the cluster of the servers from [`commands`], through the one at `address`.
pub(crate) async fn init_cluster(address: &str, certificates: Option<&Path>) -> Result<()> {
    let mut config = ClientConfig::new(Endpoint::parse_list(address)?);
    config.tls = certificates.map(|dir| ClientTls::open(&dir.join("node-1"))).transpose()?;
    let client = Client::new(config)?;
    let started = Instant::now();
    loop {
        match client.init_cluster().await {
            // A refusal means that an earlier attempt has succeeded, or that the server is of a
            // version that needs no initialization.
            Ok(_) | Err(ClientError::Refused { .. }) => return Ok(()),
            Err(error) => {
                ensure!(started.elapsed() < STARTUP_TIMEOUT, "no cluster formed: {error}")
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn wait_ready(server: &Server) -> Result<()> {
    let started = Instant::now();
    while server.client.ready().await.is_err() {
        ensure!(
            started.elapsed() < STARTUP_TIMEOUT,
            "a server did not become ready within {STARTUP_TIMEOUT:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn create(client: &Client, window: usize) -> Result<Vec<String>> {
    let ids: Vec<String> = (0..window).map(|n| format!("bench-{n}")).collect();
    for id in &ids {
        client.create("lifecycle", ()).id(id).await?;
    }
    Ok(ids)
}

async fn closed_loop(client: &Client, ids: &[String], load: &Load) -> Result<Vec<u32>> {
    let end = Instant::now() + Duration::from_secs_f64(load.seconds);
    // Pad the data so that each proposal has about `load.bytes` bytes.
    let filler = "x".repeat(load.bytes.saturating_sub(64));
    let tasks: Vec<_> = ids
        .iter()
        .map(|id| {
            let client = client.clone();
            let id = id.clone();
            let filler = filler.clone();
            tokio::spawn(async move {
                let mut latencies = Vec::new();
                let mut since = Instant::now();
                let data = serde_json::Map::from_iter([("filler".to_string(), filler.into())]);
                for event in EVENTS.iter().cycle() {
                    let response = client.propose("lifecycle", &id, *event).data(&data).await?;
                    ensure!(
                        matches!(response.outcome, Accepted::Committed(_)),
                        "{id}: {:?}",
                        response.outcome
                    );
                    let now = Instant::now();
                    latencies.push(micros(now - since));
                    since = now;
                    // The next run expects the instance to be in its initial state.
                    if now >= end && *event == "reset" {
                        break;
                    }
                }
                Ok(latencies)
            })
        })
        .collect();
    collect_latencies(tasks).await
}

/// Like `closed_loop`, but each caller has a bare connection to the server at `address`.
pub(crate) async fn bare_loop(address: &str, ids: &[String], load: &Load) -> Result<Vec<u32>> {
    let end = Instant::now() + Duration::from_secs_f64(load.seconds);
    let filler = "x".repeat(load.bytes.saturating_sub(64));
    let bodies = EVENTS.map(|event| {
        Bytes::from(format!(r#"{{"event":"{event}","data":{{"filler":"{filler}"}}}}"#))
    });
    let call = |id: &String| {
        let address = address.to_owned();
        let bodies = bodies.clone();
        let path = format!("/v1/machines/lifecycle/instances/{id}/proposals");
        tokio::spawn(async move {
            let mut connection = Connection::open(&address).await?;
            let mut latencies = Vec::new();
            let mut since = Instant::now();
            while since < end {
                for body in &bodies {
                    // The machine ignores no event, so every outcome but a commit has an error status.
                    connection.send(Method::POST, &path, JSON, body.clone()).await?;
                    let now = Instant::now();
                    latencies.push(micros(now - since));
                    since = now;
                }
            }
            anyhow::Ok(latencies)
        })
    };
    collect_latencies(ids.iter().map(call).collect()).await
}

/// Like `bare_loop`, but each caller reads its instance.
async fn read_loop(address: &str, ids: &[String], load: &Load) -> Result<Vec<u32>> {
    let end = Instant::now() + Duration::from_secs_f64(load.seconds);
    let call = |id: &String| {
        let address = address.to_owned();
        let path = format!("/v1/machines/lifecycle/instances/{id}");
        tokio::spawn(async move {
            let mut connection = Connection::open(&address).await?;
            let mut latencies = Vec::new();
            let mut since = Instant::now();
            while since < end {
                connection.send(Method::GET, &path, JSON, Bytes::new()).await?;
                let now = Instant::now();
                latencies.push(micros(now - since));
                since = now;
            }
            anyhow::Ok(latencies)
        })
    };
    collect_latencies(ids.iter().map(call).collect()).await
}

/// Sends `batch` proposals per request. Each proposal is recorded with the latency of its request.
async fn batch_loop(
    client: &Client,
    ids: &[String],
    load: &Load,
    batch: usize,
) -> Result<Vec<u32>> {
    let end = Instant::now() + Duration::from_secs_f64(load.seconds);
    let filler = "x".repeat(load.bytes.saturating_sub(64));
    let send = |ids: &[String]| {
        let client = client.clone();
        let ids = ids.to_vec();
        let filler = filler.clone();
        tokio::spawn(async move {
            let mut latencies = Vec::new();
            let mut since = Instant::now();
            let data = serde_json::Map::from_iter([("filler".to_string(), filler.into())]);
            for event in EVENTS.iter().cycle() {
                let line = |id: &String| Mutation {
                    machine: "lifecycle".to_string(),
                    id: id.clone(),
                    event: Some((*event).to_string()),
                    data: Some(data.clone()),
                    ..Mutation::default()
                };
                let responses =
                    client.propose_all(ids.iter().map(line).collect::<Vec<_>>()).await?;
                for response in &responses {
                    ensure!(matches!(response, Accepted::Committed(_)), "{response:?}");
                }
                let now = Instant::now();
                let latency = micros(now - since);
                latencies.extend(std::iter::repeat_n(latency, ids.len()));
                since = now;
                if now >= end && *event == "reset" {
                    break;
                }
            }
            Ok(latencies)
        })
    };
    collect_latencies(ids.chunks(batch.max(1)).map(send).collect()).await
}

fn metric(text: &str, name: &str) -> Result<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.trim().parse().ok())
        .with_context(|| format!("the metric {name} is missing"))
}
