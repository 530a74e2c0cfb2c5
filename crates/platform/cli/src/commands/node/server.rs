//! `quorate server`: runs one node in this process.

use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use quorate_api::status_codes::Exit;
use quorate_server::{
    ConfigError, Listeners, Override, RunningServer, Server, ServerConfig, StartError,
    init_telemetry, panic_advice,
};
use tokio::sync::oneshot;

use crate::error::CliError;
use crate::integrations::integrations;
use crate::options::GlobalArgs;
use crate::output::stderr::{note, warn};
use crate::signals::{SignalRequest, Signals, exit_now};

#[derive(clap::Args, Debug)]
pub(crate) struct ServerArgs {
    /// The settings file [default: ./quorate.toml if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// This node's id
    #[arg(long, value_name = "N")]
    id: Option<u64>,
    /// The data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Address to listen on for clients
    #[arg(long, value_name = "HOST:PORT")]
    listen_api: Option<String>,
    /// Address to listen on for other nodes
    #[arg(long, value_name = "HOST:PORT")]
    listen_peer: Option<String>,
    /// Address that clients use, if it differs from --listen-api (port 0 means the same port)
    #[arg(long, value_name = "HOST:PORT")]
    advertise_api: Option<String>,
    /// Address that other nodes use, if it differs from --listen-peer (port 0 means the same port)
    #[arg(long, value_name = "HOST:PORT")]
    advertise_peer: Option<String>,
    /// Join a running cluster through any of these peer addresses of its members; only needed
    /// with an empty data directory
    #[arg(long, value_name = "HOST:PORT,...")]
    join: Option<String>,
    /// Allow listening on non-loopback addresses without TLS
    #[arg(long)]
    insecure: bool,
    /// Skip the work whose panic stops all nodes; copy the value from the last lines of the log
    #[arg(long, value_name = "ENTRIES")]
    skip: Option<String>,
    /// Log level: error, warn, info or debug
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log format: text or json
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Let `quorate dev` control this node through stdin: a byte shuts it down gracefully, and
    /// closing stdin ends it immediately
    #[arg(long, hide = true)]
    attached: bool,
    /// The start of the clock of `quorate dev --test-clock`, as Unix time in milliseconds
    #[arg(long, hide = true, requires = "attached", conflicts_with = "join", value_name = "MS")]
    test_clock_start_ms: Option<u64>,
    /// Override any setting, including those without a flag of their own
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    overrides: Vec<String>,
}

/// The default file of settings.
const DEFAULT_FILE: &str = "quorate.toml";

pub(crate) async fn run(global: &GlobalArgs, args: &ServerArgs) -> Result<Exit, CliError> {
    let mut config = load(global, args)?;
    integrations().check(&config).map_err(invalid)?;
    config.test_clock_start_ms = args.test_clock_start_ms;
    warn_if_writable(&config.node.data_dir);
    let mut signals = Signals::new()?;
    let (stop_all, mut all_stop) = oneshot::channel();
    if args.attached {
        std::thread::spawn(|| read_stdin(stop_all));
    }
    let _telemetry = init_telemetry(&config, integrations().otlp)
        .map_err(|error| CliError::usage(error.to_string()))?;
    // This process runs only the server, so that may use all its memory and file descriptors.
    config.limits.detect_memory();
    if let Err(error) = rlimit::increase_nofile_limit(u64::MAX) {
        warn(&format!("cannot raise the limit on open files: {error}"));
    }
    let scheme = if config.tls.certs.is_some() { "https" } else { "http" };
    let skipped = config.node.skip.clone();
    // A node that joins may wait for its cluster for a long time.
    let running = tokio::select! {
        started = Server::start_on(config, Listeners::default(), integrations()) => {
            started.map_err(|error| start_failure(&error))?
        }
        () = signals.stop() => return Ok(Exit::Ok),
    };
    if !args.attached {
        let api = running.api_address().map_or("off".to_owned(), |api| format!("{scheme}://{api}"));
        let peer = running.peer_address();
        note_in_background(format!("quorate server: clients {api}, peers {peer}"));
    }
    let failed = loop {
        tokio::select! {
            Ok(()) = &mut all_stop => {
                running.shutdown_with_all().await;
                return Ok(Exit::Ok);
            }
            request = signals.next() => match request {
                SignalRequest::Stop => break None,
                SignalRequest::Reload => note_in_background(
                    "SIGHUP ignored: settings are only read at startup, and certificates are reloaded automatically".to_owned(),
                ),
                SignalRequest::Status => note_in_background(status_line(&running)),
            },
            cause = running.failed() => break Some(cause),
        }
    };
    if failed.is_none() {
        tokio::select! {
            () = running.drain() => {}
            () = signals.stop() => {}
        }
    }
    tokio::select! {
        () = running.shutdown() => {}
        () = signals.stop() => exit_now(),
    }
    match failed {
        None => Ok(Exit::Ok),
        Some(cause) => {
            let advice = panic_advice(&cause, &skipped).unwrap_or_default();
            Err(CliError::new(Exit::Error, cause.to_string()).hint(advice))
        }
    }
}

/// Prints a line without waiting for stderr, so that a full pipe cannot keep the node from stopping.
fn note_in_background(line: String) {
    let _ = std::thread::Builder::new().spawn(move || note(&line));
}

/// With `--attached`, the parent process controls the node through stdin. A byte starts a graceful
/// shutdown. The end of stdin means that the parent has ended, so this process exits immediately.
fn read_stdin(stop: oneshot::Sender<()>) {
    let mut stdin = std::io::stdin().lock();
    if matches!(stdin.read(&mut [0]), Ok(1)) {
        let _ = stop.send(());
        let _ = std::io::copy(&mut stdin, &mut std::io::sink());
    }
    std::process::exit(i32::from(Exit::Error.code()))
}

pub(super) fn load(global: &GlobalArgs, args: &ServerArgs) -> Result<ServerConfig, CliError> {
    let default = Path::new(DEFAULT_FILE);
    let file: Option<PathBuf> =
        args.config.clone().or_else(|| default.is_file().then(|| default.to_owned()));
    ServerConfig::load(file.as_deref(), environment()?, &overrides(global, args)?).map_err(invalid)
}

/// The environment variables that hold settings.
pub(crate) fn environment() -> Result<Vec<(String, String)>, CliError> {
    std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value))
        .filter(|(name, _)| name.starts_with("QUORATE_") && name.contains("__"))
        .map(|(name, value)| match value.into_string() {
            Ok(value) => Ok((name, value)),
            Err(_) => Err(CliError::usage(format!("{name}: the value must be encoded as UTF-8"))),
        })
        .collect()
}

/// The failure for invalid settings.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(crate) fn invalid(error: ConfigError) -> CliError {
    CliError::usage(error.to_string())
        .hint("`quorate config dump` lists the settings, and `quorate server --help` shows how to set them")
}

fn overrides(global: &GlobalArgs, args: &ServerArgs) -> Result<Vec<Override>, CliError> {
    let named = [
        ("node.id", "--id", args.id.map(|id| id.to_string())),
        ("node.data_dir", "--data-dir", args.data_dir.clone()),
        ("node.skip", "--skip", args.skip.clone()),
        ("listen.api", "--listen-api", args.listen_api.clone()),
        ("listen.peer", "--listen-peer", args.listen_peer.clone()),
        ("advertise.api", "--advertise-api", args.advertise_api.clone()),
        ("advertise.peer", "--advertise-peer", args.advertise_peer.clone()),
        ("cluster.join", "--join", args.join.clone()),
        ("listen.insecure", "--insecure", args.insecure.then(|| "true".to_owned())),
        ("tls.certs", "--certs", global.certs().map(|directory| directory.display().to_string())),
        ("log.level", "--log-level", args.log_level.clone()),
        ("log.format", "--log-format", args.log_format.clone()),
    ];
    let named = named.into_iter().filter_map(|(key, flag, value)| {
        Some(Ok(Override { key: key.to_owned(), value: value?, flag: flag.to_owned() }))
    });
    let free = args.overrides.iter().map(|text| match text.split_once('=') {
        Some((key, value)) => Ok(Override {
            key: key.to_owned(),
            value: value.to_owned(),
            flag: format!("--set {key}"),
        }),
        None => Err(CliError::usage(format!("--set {text}: expected KEY=VALUE"))
            .hint("for example: --set listen.api=127.0.0.1:7480")),
    });
    free.chain(named).collect()
}

/// Warns if other users of the host can change the data directory. A directory that the node
/// creates itself has safe permissions.
pub(crate) fn warn_if_writable(directory: &Path) {
    let mode = std::fs::metadata(directory)
        .map(|found| found.permissions().mode() & 0o777)
        .unwrap_or_default();
    if mode & 0o022 != 0 {
        let directory = directory.display();
        warn(&format!(
            "the data directory {directory} is writable by other users (mode {mode:04o}); run `chmod 700 {directory}`"
        ));
    }
}

/// The state of the node in one line.
fn status_line(running: &RunningServer) -> String {
    let status = running.node().status();
    format!(
        "SIGUSR1: node {} is {}, term {}, leader {}, last {}, commit {}, applied {}, snapshot {}, log from {}",
        status.node.get(),
        status.role,
        status.term.0,
        match status.leader {
            None => "none".to_owned(),
            Some(leader) => leader.get().to_string(),
        },
        status.last_index,
        status.commit_index,
        status.applied_index,
        status.snapshot_index,
        status.base_index.next()
    )
}

/// The failure of a node that does not start.
pub(crate) fn start_failure(error: &StartError) -> CliError {
    let is_usage =
        matches!(error, StartError::Config(_) | StartError::Node(quorate::StartError::Config(_)));
    let exit = if is_usage { Exit::Usage } else { Exit::Error };
    CliError::new(exit, error.to_string())
}
