//! Compares Quorate with etcd: three nodes each on this machine, one after the other, with the same number of proposals in
//! flight and values of the same size. A transition in etcd is a transaction that compares the version of a key and writes
//! its new value. `etcd` must be installed (Debian: `etcd-server`).

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use tonic::client::Grpc;
use tonic::codegen::http::Uri;
use tonic_prost::ProstCodec;

use crate::Load;
use crate::harness::process::{cpu_us, free_addresses};
use crate::harness::server;
use crate::report::{Measured, median};

/// The flags of `quorate-bench compare`.
#[derive(clap::Args)]
pub(crate) struct CompareArgs {
    /// The duration of each single measurement, in seconds.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// The size of each value, in bytes.
    #[arg(long, default_value_t = 256)]
    bytes: usize,
    /// Where the nodes keep their data while they run.
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
    /// Writes a bar chart of the measured throughput to this SVG file.
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

/// How often each system is measured for each number of proposals in flight. The systems take turns.
const ROUNDS: usize = 3;
const WINDOWS: [usize; 3] = [1, 64, 1_000];
const NAMES: [&str; 4] = ["etcd", "Quorate", "Quorate, batches of 64", "Quorate, one gRPC stream"];

/// Measures etcd and Quorate and prints a table. With `--svg` it also writes a bar chart.
pub(crate) fn compare(args: &CompareArgs, dir: &Path) -> Result<()> {
    println!("| in flight | | transitions/s | p50 | p99 | CPU for each |\n|---|---|---|---|---|---|");
    let mut rates = Vec::new();
    for window in WINDOWS {
        let mut rows = [const { Vec::new() }; 4];
        for round in 0..ROUNDS {
            for (place, row) in rows.iter_mut().enumerate() {
                let dir = dir.join(format!("{window}-{round}-{place}"));
                std::fs::create_dir(&dir)?;
                let load = load(args, (place == 2).then_some(64));
                row.push(match place {
                    0 => etcd(&load, window, &dir)?,
                    2 | 3 if window < 64 => continue,
                    3 => server::measure_stream(&load, window, &dir)?,
                    _ => server::measure(&load, window, &dir)?,
                });
                std::fs::remove_dir_all(&dir)?;
            }
        }
        for (row, name) in rows.into_iter().zip(NAMES) {
            let Some(measured) = median(row) else { continue };
            let ms = |us: u32| format!("{:.1} ms", f64::from(us) / 1_000.0);
            let Measured { proposals_per_s, p50_us, p99_us, cpu_us_per_proposal, .. } = measured;
            println!(
                "| {window} | {name} | {proposals_per_s} | {} | {} | {cpu_us_per_proposal:.0} µs |",
                ms(p50_us),
                ms(p99_us)
            );
            rates.push((window, name, proposals_per_s));
        }
    }
    match &args.svg {
        Some(file) => Ok(std::fs::write(file, picture(&rates))?),
        None => Ok(()),
    }
}

fn load(args: &CompareArgs, batch: Option<usize>) -> Load {
    Load {
        window: 1,
        bytes: args.bytes,
        seconds: args.seconds / 3.0,
        sweep: false,
        json: false,
        dir: args.dir.clone(),
        production: false,
        batch,
        no_floor: true,
    }
}

/// An SVG bar chart of the measured transitions per second.
fn picture(rates: &[(usize, &str, u64)]) -> String {
    let highest = rates.iter().map(|(.., rate)| *rate).max().unwrap_or(1).max(1);
    let (mut y, mut bars, mut last) = (10, String::new(), 0);
    for (window, name, rate) in rates {
        if *window != last {
            bars +=
                &format!("<text x=\"10\" y=\"{}\" font-weight=\"bold\">{window} in flight</text>\n", y + 18);
            (last, y) = (*window, y + 26);
        }
        let color = if name.starts_with("etcd") { "#8a8f98" } else { "#2563eb" };
        let width = (rate * 400 / highest).max(1);
        bars += &format!(
            "<text x=\"10\" y=\"{0}\">{name}</text><rect x=\"170\" y=\"{1}\" width=\"{width}\" height=\"16\" fill=\"{color}\"/><text x=\"{2}\" y=\"{0}\">{rate}/s</text>\n",
            y + 14,
            y + 2,
            178 + width
        );
        y += 22;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"660\" height=\"{0}\" font-family=\"sans-serif\" font-size=\"13\">\n<rect width=\"660\" height=\"{0}\" fill=\"#ffffff\"/>\n{bars}</svg>\n",
        y + 10
    )
}

/// An etcd process; killed when dropped.
struct Etcd(Child);

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) type Stub = Grpc<Client<HttpConnector, tonic::body::Body>>;

pub(crate) fn stub(address: &str) -> Result<Stub> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build(connector);
    Ok(Grpc::with_origin(client, format!("http://{address}").parse::<Uri>()?))
}

/// The commands that start three etcd members with default settings, each with its client address.
pub(crate) fn etcd_commands(dir: &Path) -> Result<Vec<(Command, String)>> {
    let addresses = free_addresses(6)?;
    let (clients, peers) = addresses.split_at(3);
    let cluster: Vec<String> =
        peers.iter().enumerate().map(|(id, peer)| format!("n{id}=http://{peer}")).collect();
    let start = |id: usize| {
        let (client, peer) = (format!("http://{}", clients[id]), format!("http://{}", peers[id]));
        let mut command = Command::new("etcd");
        command.args(["--name", &format!("n{id}"), "--data-dir"]).arg(dir.join(format!("n{id}")));
        for (flag, value) in [
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &peer),
            ("--initial-advertise-peer-urls", &peer),
            ("--initial-cluster", &cluster.join(",")),
        ] {
            command.args([flag, value]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        (command, clients[id].clone())
    };
    Ok((0..3).map(start).collect())
}

/// Writes one key, and waits for the response.
pub(crate) async fn etcd_put(mut stub: Stub) -> Result<()> {
    stub.ready().await.context("the connection to etcd")?;
    let put = tonic::Request::new(Put { key: b"bench".to_vec(), value: b"x".to_vec() });
    stub.unary(put, "/etcdserverpb.KV/Put".parse()?, ProstCodec::<Put, Nothing>::default()).await?;
    Ok(())
}

fn etcd(load: &Load, window: usize, dir: &Path) -> Result<Measured> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let (commands, clients): (Vec<_>, Vec<_>) = etcd_commands(dir)?.into_iter().unzip();
    let start = |mut command: Command| {
        command.spawn().map(Etcd).context("starting etcd (Debian: apt install etcd-server)")
    };
    let nodes = commands.into_iter().map(start).collect::<Result<Vec<_>>>()?;
    runtime.block_on(async {
        let leader = leader(&clients).await?;
        let cpu = || -> Result<u64> {
            let nodes = nodes.iter().map(|node| cpu_us(node.0.id())).sum::<Result<u64>>();
            Ok(nodes? + cpu_us(std::process::id())?)
        };
        let (before, begin) = (cpu()?, Instant::now());
        let end = begin + Duration::from_secs_f64(load.seconds);
        // The concurrent callers share at most eight connections. The client library of etcd also shares connections between calls.
        let stubs = (0..window.min(8)).map(|_| stub(&leader)).collect::<Result<Vec<_>>>()?;
        let tasks = (0..window)
            .map(|key| tokio::spawn(closed_loop(stubs[key % stubs.len()].clone(), key, load.bytes, end)));
        let tasks: Vec<_> = tasks.collect();
        let mut latencies = Vec::new();
        for task in tasks {
            latencies.extend(task.await.context("a client of the measurement panicked")??);
        }
        let mut measured =
            Measured::new(window, load.bytes, latencies.len() as u64, begin.elapsed(), latencies);
        measured.set_totals(cpu()? - before, 0, 0);
        Ok(measured)
    })
}

/// Waits until there is a leader, and returns its address.
pub(crate) async fn leader(addresses: &[String]) -> Result<String> {
    let begin = Instant::now();
    loop {
        for address in addresses {
            let mut stub = stub(address)?;
            let path = "/etcdserverpb.Maintenance/Status".parse()?;
            if stub.ready().await.is_ok()
                && let Ok(status) = stub
                    .unary(tonic::Request::new(Nothing {}), path, ProstCodec::<Nothing, Status>::default())
                    .await
                && let Status { header: Some(Header { member }), leader } = status.into_inner()
                && member == leader
                && leader != 0
            {
                return Ok(address.clone());
            }
        }
        ensure!(begin.elapsed() < Duration::from_secs(30), "etcd has no leader");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn closed_loop(mut stub: Stub, key: usize, bytes: usize, end: Instant) -> Result<Vec<u32>> {
    let (key, mut latencies, mut since) = (format!("bench/{key}").into_bytes(), Vec::new(), Instant::now());
    let value = vec![b'x'; bytes];
    for version in 0.. {
        let compare = Compare { result: 0, target: 0, key: key.clone(), version: Some(version) };
        let put = Put { key: key.clone(), value: value.clone() };
        let swap = Txn { compare: vec![compare], success: vec![Operation { put: Some(put) }] };
        stub.ready().await.context("the connection to etcd")?;
        let path = "/etcdserverpb.KV/Txn".parse()?;
        let answer =
            stub.unary(tonic::Request::new(swap), path, ProstCodec::<Txn, Swapped>::default()).await?;
        ensure!(answer.get_ref().succeeded, "etcd refuses a transition");
        let now = Instant::now();
        latencies.push(u32::try_from((now - since).as_micros()).unwrap_or(u32::MAX));
        since = now;
        if now >= end {
            break;
        }
    }
    Ok(latencies)
}

// The messages of etcd 3 (etcdserverpb/rpc.proto), with only the fields that this benchmark uses.

#[derive(Clone, PartialEq, prost::Message)]
struct Nothing {}

#[derive(Clone, PartialEq, prost::Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Txn {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<Operation>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Compare {
    /// The comparison operator. In etcd 0 means "equal".
    #[prost(int32, tag = "1")]
    result: i32,
    /// The property of the key that etcd compares; 0 means its version.
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, optional, tag = "4")]
    version: Option<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Operation {
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Swapped {
    #[prost(bool, tag = "2")]
    succeeded: bool,
}
