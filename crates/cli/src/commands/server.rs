//! `server` runs one node in this process. `config dump` shows its settings and their sources.

use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use quorate_api::cluster::SettingValue;
use quorate_api::meaning::Exit;
use quorate_server::{ConfigError, Override, RunningServer, Server, ServerConfig, StartError, start_log};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::args::{Common, OutputFormat, ServerArgs};
use crate::commands::join::join;
use crate::failure::Failure;
use crate::output::Output;
use crate::stderr::{note, warn};

/// The default file of settings.
const DEFAULT_FILE: &str = "quorate.toml";

/// Runs `quorate server`: one node, until a signal stops it or it fails.
pub(crate) async fn server(common: &Common, arguments: &ServerArgs) -> Result<Exit, Failure> {
    let mut config = load(common, arguments)?;
    start_log(&config.log_level, config.log_format);
    warn_of_open_directory(&config.node.data_dir);
    let mut signals = Signals::new()?;
    let (stop_all, mut all_stop) = oneshot::channel();
    if arguments.attached {
        std::thread::spawn(|| read_stdin(stop_all));
    }
    let listeners = tokio::select! {
        joined = join(&mut config) => joined?,
        () = signals.stop() => return Ok(Exit::Ok),
    };
    let scheme = if config.certs.is_some() { "https" } else { "http" };
    let running = Server::start_on(config, listeners).await.map_err(|error| start_failure(&error))?;
    if !arguments.attached {
        let (api, peer) = (running.api_address(), running.peer_address());
        note(&format!("quorate server: clients {scheme}://{api}, peers {peer}"));
    }
    let failed = loop {
        tokio::select! {
            Ok(()) = &mut all_stop => {
                running.shutdown_with_all().await;
                return Ok(Exit::Ok);
            }
            request = signals.next() => match request {
                SignalRequest::Stop => break None,
                SignalRequest::Reload => note(
                    "SIGHUP: the node reads its settings only when it starts; new certificates need no signal",
                ),
                SignalRequest::Status => note(&status_line(&running)),
            },
            cause = running.failed() => break Some(cause),
        }
    };
    tokio::select! {
        () = running.shutdown() => {}
        () = signals.stop() => stop_at_once(),
    }
    match failed {
        None => Ok(Exit::Ok),
        Some(cause) => Err(Failure::new(Exit::Error, cause.to_string())),
    }
}

/// With `--attached`, the parent process controls the node through stdin. A byte starts a graceful shutdown. The end of
/// stdin means that the parent has ended, so this process exits at once.
fn read_stdin(stop: oneshot::Sender<()>) {
    let mut stdin = std::io::stdin().lock();
    if matches!(stdin.read(&mut [0]), Ok(1)) {
        let _ = stop.send(());
        let _ = std::io::copy(&mut stdin, &mut std::io::sink());
    }
    std::process::exit(i32::from(Exit::Error.code()))
}

/// Runs `config dump`: prints each setting with its value and its source.
pub(crate) fn dump(output: &mut Output, common: &Common, arguments: &ServerArgs) -> Result<Exit, Failure> {
    let settings = load(common, arguments)?.dump();
    let settings = settings.into_iter().map(SettingValue::from);
    match output.format {
        OutputFormat::Json => output.value(&settings.collect::<Vec<_>>())?,
        OutputFormat::Jsonl => settings.into_iter().try_for_each(|setting| output.value(&setting))?,
        OutputFormat::Table => {
            let rows = settings.map(|setting| vec![setting.key, setting.value, setting.origin]);
            output.table(&["SETTING", "VALUE", "FROM"], rows.collect())?;
        }
    }
    Ok(Exit::Ok)
}

fn load(common: &Common, arguments: &ServerArgs) -> Result<ServerConfig, Failure> {
    let default = Path::new(DEFAULT_FILE);
    let file: Option<PathBuf> =
        arguments.config.clone().or_else(|| default.is_file().then(|| default.to_owned()));
    ServerConfig::load(file.as_deref(), environment(), &overrides(common, arguments)?).map_err(invalid)
}

/// The environment variables of the process, without those that are not valid UTF-8.
pub(crate) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// The failure for invalid settings.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(crate) fn invalid(error: ConfigError) -> Failure {
    Failure::usage(error.errors.join("\n")).hint(
        "docs/cli.md lists the sources of settings: the file, variables such as QUORATE_NODE__ID, and flags",
    )
}

fn overrides(common: &Common, arguments: &ServerArgs) -> Result<Vec<Override>, Failure> {
    let named = [
        ("node.id", "--id", arguments.id.map(|id| id.to_string())),
        ("node.data_dir", "--data-dir", arguments.data_dir.clone()),
        ("listen.api", "--listen-api", arguments.listen_api.clone()),
        ("listen.peer", "--listen-peer", arguments.listen_peer.clone()),
        ("advertise.api", "--advertise-api", arguments.advertise_api.clone()),
        ("advertise.peer", "--advertise-peer", arguments.advertise_peer.clone()),
        ("cluster.join", "--join", arguments.join.clone()),
        ("listen.insecure", "--insecure", arguments.insecure.then(|| "true".to_owned())),
        ("tls.certs", "--certs", common.certs().map(|directory| directory.display().to_string())),
        ("log.level", "--log-level", arguments.log_level.clone()),
        ("log.format", "--log-format", arguments.log_format.clone()),
    ];
    let named = named.into_iter().filter_map(|(key, flag, value)| {
        Some(Ok(Override { key: key.to_owned(), value: value?, flag: flag.to_owned() }))
    });
    let free = arguments.overrides.iter().map(|text| match text.split_once('=') {
        Some((key, value)) => {
            Ok(Override { key: key.to_owned(), value: value.to_owned(), flag: format!("--set {key}") })
        }
        None => Err(Failure::usage(format!("--set {text}: the `=` is missing"))
            .hint("write it as in --set listen.api=127.0.0.1:7480")),
    });
    free.chain(named).collect()
}

/// Warns if other users of the machine can change the data directory. A directory that the node creates itself has safe permissions.
pub(crate) fn warn_of_open_directory(directory: &Path) {
    let mode =
        std::fs::metadata(directory).map(|found| found.permissions().mode() & 0o777).unwrap_or_default();
    if mode & 0o022 != 0 {
        let directory = directory.display();
        warn(&format!(
            "other users of this machine can change the data directory {directory} (its mode is {mode:04o}): run `chmod 700 {directory}`"
        ));
    }
}

/// The state of the node in one line.
fn status_line(running: &RunningServer) -> String {
    let status = running.node().status();
    format!(
        "SIGUSR1: node {} is {}, term {}, leader {}, last {}, commit {}, applied {}, snapshot {}, log from {}",
        status.node,
        status.role,
        status.term,
        match status.leader {
            0 => "none".to_owned(),
            leader => leader.to_string(),
        },
        status.last_index,
        status.commit_index,
        status.applied_index,
        status.snapshot_index,
        status.base_index + 1
    )
}

/// The failure of a node that does not start.
pub(crate) fn start_failure(error: &StartError) -> Failure {
    let exit = match error {
        StartError::Config(_) => Exit::Usage,
        StartError::Listen { .. } | StartError::Node(_) => Exit::Error,
    };
    Failure::new(exit, error.to_string())
}

/// Ends the process after a second signal. Acknowledged writes are on the disks already.
pub(crate) fn stop_at_once() -> ! {
    note("stopped at once by the second signal");
    std::process::exit(i32::from(Exit::Error.code()))
}

/// The action that a Unix signal requests.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum SignalRequest {
    /// SIGINT or SIGTERM: shut down.
    Stop,
    /// SIGHUP: by convention a request to reload the settings, which the server does not do. It is also sent when the terminal closes.
    Reload,
    /// SIGUSR1: print the status of the node.
    Status,
}

/// The signals that the program handles.
pub(crate) struct Signals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    hang_up: tokio::signal::unix::Signal,
    user: tokio::signal::unix::Signal,
}

impl Signals {
    /// Installs handlers for SIGINT, SIGTERM, SIGHUP and SIGUSR1. Without a handler, each of these signals would end the process.
    pub(crate) fn new() -> Result<Signals, Failure> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::new(Exit::Error, format!("cannot listen for signals: {error}")))
        };
        Ok(Signals {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: listen(SignalKind::hangup())?,
            user: listen(SignalKind::user_defined1())?,
        })
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> SignalRequest {
        tokio::select! {
            _ = self.interrupt.recv() => SignalRequest::Stop,
            _ = self.terminate.recv() => SignalRequest::Stop,
            _ = self.hang_up.recv() => SignalRequest::Reload,
            _ = self.user.recv() => SignalRequest::Status,
        }
    }

    /// Waits for a signal that tells the process to stop.
    pub(crate) async fn stop(&mut self) {
        while self.next().await != SignalRequest::Stop {}
    }

    /// Waits for SIGINT, SIGTERM or SIGHUP (the terminal was closed).
    pub(crate) async fn stop_or_hang_up(&mut self) {
        while self.next().await == SignalRequest::Status {}
    }
}
