//! `quorate dev`: a local cluster for development. Each node is a separate `process` with real TCP
//! and fsync, and keeps its data between runs. `console` serves the web console, `demo` adds
//! example traffic, and `watch` reloads definitions.

mod console;
mod demo;
mod process;
mod test_clock;
mod upgrade;
mod watch;

use std::fmt::Write as _;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::internal::NodeIdentity;
use quorate_api::problem::ProblemCode;
use quorate_api::status_codes::Exit;
use quorate_client::{Client, ClientConfig, ClientTls, Endpoint};
use quorate_server::{CONSOLE_DIR_VARIABLE, ServerConfig};
use quorate_tls::Holder;
use quorate_tls::issue::CertificateAuthority;
use quorate_wal::{DataDir, LogError, RealDisk, check_format};
use serde::Serialize;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;

use crate::commands::auth::cert::issue;
use crate::commands::machine::file::DefinitionFile;
use crate::commands::node::server::{environment, invalid, warn_if_writable};
use crate::context::DEV_CLUSTER;
use crate::dev::process::{Action, DevNode, ProcessState};
use crate::error::CliError;
use crate::output::stderr::note;
use crate::output::{Output, pluralize};
use crate::signals::{Signals, exit_now};
use crate::status::node_client;

#[derive(clap::Args, Debug)]
pub(crate) struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9), value_name = "N")]
    nodes: u64,
    /// Directory for the data of all nodes; kept between runs
    #[arg(long, default_value = "./quorate-data", value_name = "DIR")]
    data_dir: PathBuf,
    /// Client port of node 1 (0: pick free ports). Its peer port is PORT+1, the console is on
    /// PORT+2, and each further node adds 10
    #[arg(long, default_value_t = 7480, value_name = "PORT")]
    api_port: u16,
    /// Add example machines, and simulate traffic on them
    #[arg(long)]
    demo: bool,
    /// Apply these definitions, and again whenever you save them. Each edit becomes a new version,
    /// and the instances are migrated to it
    #[arg(long, num_args = 1.., value_name = "FILE")]
    watch: Vec<PathBuf>,
    /// For tests: freeze the clock of machines until a request advances it. A new cluster starts at
    /// TIME, such as 2030-01-31T09:00:00Z, or else now
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "now")]
    #[arg(value_parser = test_clock::parse_start, conflicts_with = "demo")]
    test_clock: Option<u64>,
    /// Issue certificates and use TLS
    #[arg(long)]
    tls: bool,
    /// Only print the endpoints
    #[arg(long)]
    quiet: bool,
}

const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of one request to a node that is starting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The polling interval while `dev` waits for nodes to start or to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait for the nodes of an earlier, killed `quorate dev` to exit.
const OLD_NODES_TIMEOUT: Duration = Duration::from_secs(10);
/// The listen backlog of the console.
const CONSOLE_BACKLOG: u32 = 128;
/// The file that records that the cluster in a data directory was initialized, and holds its number
/// of nodes. It lies beside the directories of the nodes, so that it outlives their data.
const INITIALIZED_FILE: &str = "INITIALIZED";
/// The environment variable that sets the log level of the nodes.
const LOG_LEVEL: &str = "QUORATE_LOG__LEVEL";
/// The start of the environment variables that set up single sign-on.
const OIDC_PREFIX: &str = "QUORATE_OIDC__";
/// The default log level of the nodes. Warnings are hidden, because users of `dev` kill nodes on
/// purpose, and the other nodes would warn about it.
const DEFAULT_LEVEL: &str = "error";
/// The validity of the certificates in days. `quorate dev` renews them at each start.
const CERTIFICATE_DAYS: u32 = 365;

/// The nodes of `quorate dev` and their web console.
struct Cluster {
    nodes: Arc<Vec<DevNode>>,
    /// The address of the console.
    console: String,
    /// How to connect to the nodes.
    client: ClientConfig,
    /// The listener of the web console. `None` with `--tls`: then only the nodes themselves serve
    /// the console.
    console_listener: Option<TcpListener>,
    /// Sockets that are bound to the ports of the nodes but do not listen.
    _reserved: Vec<TcpSocket>,
    /// The file lock that prevents another `quorate dev` from using the data directory.
    _lock: File,
}

/// A node in the JSON output.
#[derive(Serialize)]
struct NodeJson {
    id: u64,
    api: String,
    peer: String,
    data_dir: PathBuf,
    #[serde(flatten)]
    state: ProcessState,
    leader: bool,
    console: String,
}

pub(crate) async fn run(output: &mut Output, args: &DevArgs) -> Result<Exit, CliError> {
    check_data(args)?;
    test_clock::check_data(args)?;
    // A mistyped name should not start a cluster. An invalid definition may be fixed later.
    args.watch.iter().try_for_each(|path| DefinitionFile::read(path).map(drop))?;
    // Validate the settings from the environment here, so that an error is reported once (not by
    // each node) and before any file is written.
    // Those of single sign-on are valid only together with the certificates, which come later.
    let is_checked =
        |name: &str| is_inherited(name) && !(args.tls && name.starts_with(OIDC_PREFIX));
    ServerConfig::load(None, environment()?.into_iter().filter(|(name, _)| is_checked(name)), &[])
        .map_err(invalid)?;
    warn_if_writable(&args.data_dir);
    let mut signals = Signals::new()?;
    let started = Instant::now();
    let mut cluster = start(args).await?;
    let result = tokio::select! {
        result = serve(output, args, &mut cluster, started) => result,
        () = signals.stop_or_hang_up() => Ok(()),
    };
    stop(&cluster.nodes, &mut signals).await;
    result.map(|()| Exit::Ok)
}

/// Nodes inherit only the settings for logs, traces, single sign-on and skipped entries, and the
/// console's directory from the environment.
fn is_inherited(name: &str) -> bool {
    name.starts_with("QUORATE_LOG__")
        || name.starts_with("QUORATE_TRACES__")
        || name.starts_with(OIDC_PREFIX)
        || name == "QUORATE_NODE__SKIP"
        || name == CONSOLE_DIR_VARIABLE
}

/// Waits for a leader, shows the cluster, and serves the console and the demo.
async fn serve(
    output: &mut Output,
    args: &DevArgs,
    cluster: &mut Cluster,
    started: Instant,
) -> Result<(), CliError> {
    let ready = async {
        initialize_once(args, cluster).await?;
        upgrade::begin(args, cluster).await?;
        let leader = first_leader(cluster).await?;
        if args.test_clock.is_some() {
            test_clock::started(cluster).await?;
        }
        Ok::<_, CliError>(leader)
    };
    let leader = tokio::time::timeout(ELECTION_TIMEOUT, ready).await.map_err(|_| {
        CliError::new(
            Exit::Error,
            format!("no leader was elected within {} s", ELECTION_TIMEOUT.as_secs()),
        )
        .hint("set QUORATE_LOG__LEVEL=info for details; the host or its disk may be overloaded")
    })?;
    print_summary(output, args, cluster, leader?, started.elapsed())?;
    tokio::select! {
        result = demo::run(cluster.client.clone()), if args.demo => result,
        result = watch::run(cluster.client.clone(), &args.watch), if !args.watch.is_empty() => result,
        result = serve_console(cluster) => result,
    }
}

/// Returns only with an error.
async fn serve_console(cluster: &mut Cluster) -> Result<(), CliError> {
    if let Some(listener) = cluster.console_listener.take() {
        let served = console::serve(listener, Arc::clone(&cluster.nodes)).await;
        return served
            .map_err(|error| CliError::new(Exit::Error, format!("the console failed: {error}")));
    }
    for node in cluster.nodes.iter() {
        node.ended().await;
    }
    Err(CliError::new(Exit::Error, "all nodes have exited"))
}

/// Checks that `quorate dev` can use the data directory. Fails if it belongs to a `quorate server`,
/// or to a `dev` cluster of an unknown format version or another size.
fn check_data(args: &DevArgs) -> Result<(), CliError> {
    let dir = &args.data_dir;
    if dir.join("NODE").exists() {
        let what = format!("{} is the data directory of a `quorate server`", dir.display());
        return Err(CliError::new(Exit::Error, what).hint("choose another one with --data-dir"));
    }
    let exists = |id: &u64| node_dir(dir, *id).exists();
    for id in (1..=9).filter(exists) {
        // The nodes check this too, but by then their settings files have been replaced.
        let node_dir = node_dir(dir, id);
        RealDisk::read_only(&node_dir).and_then(|disk| check_format(&disk)).map_err(|error| {
            let what = format!("cannot use the data directory {}: {error}", node_dir.display());
            CliError::new(Exit::Error, what).hint(format!(
                "to start an empty cluster, delete {} or choose another directory with --data-dir",
                dir.display()
            ))
        })?;
    }
    let marker = dir.join(INITIALIZED_FILE);
    if initialized_size(dir).is_none() && marker.metadata().is_ok_and(|file| file.len() > 0) {
        return Err(foreign_file(&marker));
    }
    let found = initialized_size(dir).unwrap_or_else(|| (1..=9).filter(exists).count() as u64);
    if found == 0 || found == args.nodes {
        return Ok(());
    }
    let what =
        format!("{} contains a {found}-node cluster, but --nodes is {}", dir.display(), args.nodes);
    Err(CliError::new(Exit::Error, what).hint(format!(
        "start it with --nodes {found}, or choose another directory with --data-dir"
    )))
}

/// The number of nodes with which the cluster in `dir` was initialized, if it was.
fn initialized_size(dir: &Path) -> Option<u64> {
    std::fs::read_to_string(dir.join(INITIALIZED_FILE)).ok()?.trim().parse().ok()
}

fn foreign_file(file: &Path) -> CliError {
    let what = format!("{} exists and was not written by `quorate dev`", file.display());
    CliError::new(Exit::Error, what).hint("choose another directory with --data-dir")
}

fn node_dir(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("n{id}"))
}

/// Reserves the ports, writes a settings file for each node, and starts the nodes. Writes no
/// settings if a port or the data directory is in use.
async fn start(args: &DevArgs) -> Result<Cluster, CliError> {
    // Check that the highest port is in range before the data directory is created.
    port(args.api_port, args.nodes, 2)?;
    let lock = lock(&args.data_dir)?;
    wait_for_old_nodes(args).await;
    let mut bound = Vec::new();
    for id in 1..=args.nodes {
        bound.push((id, bind(args.api_port, id, 0)?, bind(args.api_port, id, 1)?));
    }
    let console_listener = if args.tls { None } else { Some(bind(args.api_port, 1, 2)?) };
    let mut members = Vec::new();
    for (id, api, peer) in &bound {
        members.push((*id, [address(api)?, address(peer)?]));
    }
    // On Linux a node can listen on a port that is still bound here, so the system never gives that
    // port to another program while the node starts or is down. Other systems need the ports
    // released.
    let reserved = bound.into_iter().flat_map(|(_, api, peer)| [api, peer]);
    let reserved = reserved.filter(|_| cfg!(target_os = "linux")).collect();
    let scheme = if args.tls { "https" } else { "http" };
    let console = match &console_listener {
        Some(console_listener) => format!("http://{}", address(console_listener)?),
        None => format!("https://{}/ui/", members[0].1[0]),
    };
    let restart_hint = match &console_listener {
        Some(_) => format!("restart it from the console at {console}"),
        None => "restart `quorate dev` to bring it back".to_owned(),
    };
    let certs = if args.tls { Some(certificates(args)?) } else { None };
    let endpoints =
        members.iter().map(|(_, [api, _])| format!("{scheme}://{api}")).collect::<Vec<_>>();
    let mut client = ClientConfig::new(Endpoint::parse_list(&endpoints.join(","))?);
    client.tls =
        certs.as_ref().map(|certs| ClientTls::open(&certs.join("client-dev"))).transpose()?;
    if args.test_clock.is_some() {
        test_clock::mark_data(args)?;
    }
    let mut nodes = Vec::new();
    for (id, addresses) in &members {
        let settings = write_settings(args, *id, &members, certs.as_deref())?;
        let data_dir = node_dir(&args.data_dir, *id);
        nodes.push(DevNode::start(
            *id,
            addresses.clone(),
            data_dir,
            settings,
            args.test_clock,
            restart_hint.clone(),
        )?);
    }
    let console_listener = console_listener
        .map(|console_listener| console_listener.listen(CONSOLE_BACKLOG))
        .transpose()
        .map_err(|error| socket_error(&error))?;
    Ok(Cluster {
        nodes: Arc::new(nodes),
        console,
        client,
        console_listener,
        _reserved: reserved,
        _lock: lock,
    })
}

/// Locks the directory until this process exits.
fn lock(dir: &Path) -> Result<File, CliError> {
    let path = dir.join("LOCK");
    let file = std::fs::create_dir_all(dir)
        .and_then(|()| File::options().create(true).append(true).open(&path));
    let file = file.map_err(|error| CliError::file(&path, "write", &error))?;
    file.try_lock().map_err(|_| {
        CliError::new(Exit::Error, format!("another `quorate dev` is using {}", dir.display()))
            .hint("stop it, or choose a different --data-dir and --api-port")
    })?;
    Ok(file)
}

/// Waits until the nodes of an earlier, killed `quorate dev` have unlocked their data directories,
/// at most for `OLD_NODES_TIMEOUT`.
async fn wait_for_old_nodes(args: &DevArgs) {
    let started = Instant::now();
    let directories = (1..=args.nodes).map(|id| node_dir(&args.data_dir, id));
    for directory in directories.filter(|directory| directory.exists()) {
        let is_used = || {
            let locked = RealDisk::open(&directory).and_then(DataDir::open);
            matches!(locked, Err(LogError::InUse))
        };
        while is_used() && started.elapsed() < OLD_NODES_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Writes the settings file for one node's `quorate server` next to its data directory. Returns the
/// path.
fn write_settings(
    args: &DevArgs,
    id: u64,
    members: &[(u64, [String; 2])],
    certs: Option<&Path>,
) -> Result<PathBuf, CliError> {
    let file = args.data_dir.join(format!("n{id}.toml"));
    let path = |path: &Path| match path.to_str() {
        // A JSON string is also a valid TOML string.
        Some(path) => Ok(serde_json::Value::from(path).to_string()),
        None => Err(CliError::usage(format!("{}: the path is not valid UTF-8", path.display()))),
    };
    // Use small log segments to save disk space, because each node preallocates a whole segment at
    // its start.
    let mut text = format!(
        "{SETTINGS_HEADER}\n\n[node]\nid = {id}\ndata_dir = {}\n\n[limits]\nsegment_bytes = \"8MiB\"\n",
        path(&node_dir(&args.data_dir, id))?
    );
    // When a laptop sleeps, a virtual machine on it (Docker Desktop, WSL) sees the wall clock jump.
    // A developer should not have to confirm that.
    text.push_str("max_clock_leap = \"100years\"\n");
    // The default watermark is for a disk of the node's own. On a laptop or a CI runner with a few
    // gigabytes left, it would refuse all work.
    text.push_str("\n[storage]\nreserved_space = \"64MiB\"\n");
    // No load balancer needs time to notice that a node is stopping.
    text.push_str("\n[timeouts]\ndrain = \"0s\"\n");
    if let Some(certs) = certs {
        let certs = path(&certs.join(format!("node-{id}")))?;
        text.push_str(&format!("\n[tls]\ncerts = {certs}\n"));
    }
    text.push_str(&format!("\n[cluster]\nname = \"{DEV_CLUSTER}\"\n"));
    for (id, [api, peer]) in members {
        text.push_str(&format!(
            "\n[[cluster.members]]\nid = {id}\npeer = \"{peer}\"\napi = \"{api}\"\n"
        ));
    }
    if std::fs::read(&file)
        .is_ok_and(|found| !found.is_empty() && !found.starts_with(SETTINGS_HEADER.as_bytes()))
    {
        return Err(foreign_file(&file));
    }
    std::fs::write(&file, text).map_err(|error| CliError::file(&file, "write", &error))?;
    Ok(file)
}

/// The first line of a settings file that `quorate dev` may overwrite.
const SETTINGS_HEADER: &str = "# `quorate dev` writes this file at each start.";

/// Issues new certificates for the nodes and the client of the `quorate dev` cluster. Returns the
/// directory that contains them.
fn certificates(args: &DevArgs) -> Result<PathBuf, CliError> {
    let dir = args.data_dir.join("certs");
    let ca = if dir.exists() {
        CertificateAuthority::open(&dir)?
    } else {
        CertificateAuthority::create(&dir, "dev")?
    };
    for id in 1..=args.nodes {
        issue(&ca, &Holder::Node(id), &[], CERTIFICATE_DAYS, &dir)?;
    }
    issue(&ca, &Holder::Client("dev".to_owned()), &[], CERTIFICATE_DAYS, &dir)?;
    Ok(dir)
}

/// A port of node `id`: `base + 10 * (id - 1)` for clients and the next port for peers. `base` 0
/// means any free port.
fn port(base: u16, id: u64, offset: u16) -> Result<u16, CliError> {
    if base == 0 {
        return Ok(0);
    }
    let port = u64::from(base) + (id - 1) * 10 + u64::from(offset);
    u16::try_from(port)
        .map_err(|_| CliError::usage(format!("--api-port {base} is too high for {id} nodes")))
}

fn bind(base: u16, id: u64, offset: u16) -> Result<TcpSocket, CliError> {
    let port = port(base, id, offset)?;
    let bound = TcpSocket::new_v4().and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind(SocketAddr::from(([127, 0, 0, 1], port)))?;
        Ok(socket)
    });
    bound.map_err(|error| {
        let what = format!("cannot listen on 127.0.0.1:{port}: {error}");
        CliError::new(Exit::Error, what).hint(
            "the port may be in use by another `quorate dev`; stop it, or choose other ports with --api-port",
        )
    })
}

fn address(socket: &TcpSocket) -> Result<String, CliError> {
    socket.local_addr().map(|address| address.to_string()).map_err(|error| socket_error(&error))
}

fn socket_error(error: &std::io::Error) -> CliError {
    CliError::new(Exit::Error, format!("socket error: {error}"))
}

/// Does what `quorate cluster init` does, but only at the first start in a data directory. Later,
/// empty nodes have lost their data, and their cluster may live on in a node that has joined it.
async fn initialize_once(args: &DevArgs, cluster: &Cluster) -> Result<(), CliError> {
    if initialized_size(&args.data_dir).is_some() {
        let is_empty = |node: &DevNode| matches!(NodeIdentity::read(&node.data_dir), Ok(None));
        if cluster.nodes.iter().all(is_empty) {
            note(&format!(
                "all nodes have lost their data, and wait for a member that joined later; to start afresh, delete {}",
                args.data_dir.display()
            ));
        }
        return Ok(());
    }
    let client = operator_client(args, cluster)?;
    loop {
        match client.init_cluster().await {
            Ok(_) => break,
            // An earlier attempt has succeeded after all.
            Err(error) if error.problem().is_some_and(|it| it.code == ProblemCode::Refused) => {
                break;
            }
            Err(_) => cluster.nodes.iter().try_for_each(check_running)?,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let path = args.data_dir.join(INITIALIZED_FILE);
    std::fs::write(&path, format!("{}\n", args.nodes))
        .map_err(|error| CliError::file(&path, "write", &error))
}

/// A client of node 1 that works while the node does not know the roles of client certificates.
fn operator_client(args: &DevArgs, cluster: &Cluster) -> Result<Client, CliError> {
    let mut config = cluster.client.clone();
    if args.tls {
        config.tls = Some(ClientTls::open(&args.data_dir.join("certs/node-1"))?);
    }
    Ok(node_client(&config, config.endpoints[0].clone(), REQUEST_TIMEOUT)?)
}

fn check_running(node: &DevNode) -> Result<(), CliError> {
    if node.state() == ProcessState::Ended {
        return Err(CliError::new(Exit::Error, format!("node {} failed to start", node.id)));
    }
    Ok(())
}

/// Waits until every node is ready, and returns the leader.
async fn first_leader(cluster: &Cluster) -> Result<u64, CliError> {
    let mut leader = None;
    for (node, endpoint) in cluster.nodes.iter().zip(&cluster.client.endpoints) {
        let client = node_client(&cluster.client, endpoint.clone(), REQUEST_TIMEOUT)?;
        while client.ready().await.is_err() || leader.is_none() {
            check_running(node)?;
            leader = client.cluster().await.ok().and_then(|status| Some(status.leader?.get()));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    leader.ok_or_else(|| CliError::new(Exit::Error, "the cluster has no nodes"))
}

/// Stops all nodes concurrently. A second signal exits immediately, which also ends the nodes.
async fn stop(nodes: &Arc<Vec<DevNode>>, signals: &mut Signals) {
    note("stopping...");
    let mut stopping = JoinSet::new();
    for index in 0..nodes.len() {
        let nodes = Arc::clone(nodes);
        stopping.spawn(async move { nodes[index].control(Action::Stop).await });
    }
    tokio::select! {
        _ = stopping.join_all() => {}
        () = signals.stop() => exit_now(),
    }
}

/// Shows the nodes and some commands to try.
fn print_summary(
    output: &mut Output,
    args: &DevArgs,
    cluster: &Cluster,
    leader: u64,
    elapsed: Duration,
) -> Result<(), CliError> {
    let nodes =
        cluster.nodes.iter().zip(&cluster.client.endpoints).map(|(node, endpoint)| NodeJson {
            id: node.id,
            api: endpoint.to_string(),
            peer: node.peer.clone(),
            data_dir: node.data_dir.clone(),
            state: node.state(),
            leader: node.id == leader,
            console: cluster.console.clone(),
        });
    let nodes = nodes.collect::<Vec<_>>();
    if !output.is_table() {
        return output.value(&nodes);
    }
    let endpoints = nodes.iter().map(|node| node.api.as_str()).collect::<Vec<_>>().join(",");
    if args.quiet {
        return output.line(&format!("QUORATE_ENDPOINTS={endpoints}"));
    }
    let count = nodes.len();
    let ms = elapsed.as_millis();
    let nodes_label = pluralize(count as u64, "node", "nodes");
    output.line(&format!("quorate dev: started {nodes_label} in {ms} ms\n"))?;
    let rows = nodes.iter().map(|node| {
        let role = if node.leader { "leader" } else { "follower" };
        let process = match node.state {
            ProcessState::Running { pid, .. } | ProcessState::Paused { pid } => pid.to_string(),
            ProcessState::Ended => "exited".to_owned(),
        };
        let data = node.data_dir.display().to_string();
        vec![
            format!("n{}", node.id),
            role.to_owned(),
            process,
            node.api.clone(),
            node.peer.clone(),
            data,
        ]
    });
    output.table(&["NODE", "ROLE", "PID", "API", "PEER", "DATA"], rows.collect())?;
    output.line(&next_steps(args, &cluster.console, &endpoints, count))
}

/// The text that `dev` prints after its start: the address of the console and some commands to try.
fn next_steps(args: &DevArgs, console: &str, endpoints: &str, count: usize) -> String {
    let dir = args.data_dir.display();
    let quorum = count / 2 + 1;
    let binary_name = binary_name();
    let buttons = if args.tls {
        "   (expect a certificate warning; sign in with a token)"
    } else {
        "   (you can also kill and restart nodes there)"
    };
    let mut text = format!(
        "\nWrites are acknowledged once they are on disk on {quorum} of {count} nodes, so they survive `kill -9`.\n\
         The data is kept in {dir}. Press Ctrl-C to stop.\n\n\
         Web console:\n  {console}{buttons}\n\n\
         Try this in another terminal:\n  export QUORATE_ENDPOINTS={endpoints}"
    );
    if args.tls {
        let _ = write!(
            text,
            "\n  export QUORATE_CERTS={dir}/certs/client-dev\n  \
             {binary_name} token create dev --role operator --certificate   # enables access control\n  \
             {binary_name} token create ann --role proposer                 # a token for the console"
        );
    }
    let demo = ["machine show shop_order", "task list shop_order --status failed"];
    for command in demo.into_iter().filter(|_| args.demo).chain([
        "create lifecycle/job-1",
        "propose lifecycle/job-1 start --explain",
        "propose lifecycle/job-1 reset           # rejected: not allowed in Running",
        "get lifecycle/job-1",
        "history lifecycle/job-1",
        "cluster status --watch",
    ]) {
        let _ = write!(text, "\n  {binary_name} {command}");
    }
    text
}

/// How the binary was invoked, so that the printed commands can be pasted.
fn binary_name() -> String {
    let called = std::env::args().next().unwrap_or_default();
    if called.contains('/') { called } else { "quorate".to_owned() }
}
