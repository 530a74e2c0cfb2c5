//! Supervises the `quorate server` process of one node.

use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Instant;

use quorate_api::status_codes::Exit;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{mpsc, oneshot, watch};

use crate::dev::{DEFAULT_LEVEL, LOG_LEVEL, POLL_INTERVAL, is_inherited};
use crate::error::CliError;

/// The state of a node's process in the `quorate dev` cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum ProcessState {
    /// The process is running.
    Running {
        pid: u32,
        /// When it was started or resumed.
        #[serde(skip)]
        since: Instant,
    },
    /// The process received SIGSTOP, and does nothing until it receives SIGCONT.
    Paused { pid: u32 },
    /// The node's process has exited, or was not started yet.
    Ended,
}

/// An action on the process of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Kill the process immediately, as `kill -9` does.
    Kill,
    Pause,
    Resume,
    /// Start the process again after it has exited.
    Start,
    /// Shut the process down gracefully, because the whole cluster stops.
    Stop,
}

/// A node with the task that owns its process.
pub(crate) struct DevNode {
    pub(crate) id: u64,
    /// The address for clients.
    pub(crate) api: String,
    pub(crate) peer: String,
    pub(crate) data_dir: PathBuf,
    state: watch::Receiver<ProcessState>,
    actions: mpsc::Sender<(Action, oneshot::Sender<Result<(), String>>)>,
}

impl DevNode {
    /// Starts the process. `restart_hint` says how the user can start it again if it ends.
    pub(crate) fn start(
        id: u64,
        [api, peer]: [String; 2],
        data_dir: PathBuf,
        settings: PathBuf,
        test_clock_start_ms: Option<u64>,
        restart_hint: String,
    ) -> Result<DevNode, CliError> {
        let (sender, state) = watch::channel(ProcessState::Ended);
        let (actions, requests) = mpsc::channel(1);
        let mut supervisor = Supervisor {
            id,
            settings,
            test_clock_start_ms,
            restart_hint,
            running: None,
            state: sender,
        };
        supervisor.start().map_err(|what| CliError::new(Exit::Error, what))?;
        tokio::spawn(supervisor.supervise(requests));
        Ok(DevNode { id, api, peer, data_dir, state, actions })
    }

    pub(crate) fn state(&self) -> ProcessState {
        *self.state.borrow()
    }

    /// When the process was started or resumed. `None` if it is paused or has ended.
    pub(crate) fn running_since(&self) -> Option<Instant> {
        match self.state() {
            ProcessState::Running { since, .. } => Some(since),
            ProcessState::Paused { .. } | ProcessState::Ended => None,
        }
    }

    /// Returns when the process has ended.
    pub(crate) async fn ended(&self) {
        let _ = self.state.clone().wait_for(|state| *state == ProcessState::Ended).await;
    }

    /// Waits until the node's process is paused or has exited.
    pub(crate) async fn stopped_running(&self) {
        let mut state = self.state.clone();
        // `wait_for` fails only while the process shuts down, so its error is ignored.
        let _ = state.wait_for(|state| !matches!(state, ProcessState::Running { .. })).await;
    }

    /// Kills, pauses, resumes, starts or stops the process, and waits until that is done.
    pub(crate) async fn control(&self, action: Action) -> Result<(), String> {
        let (reply, done) = oneshot::channel();
        // If sending fails, `done` reports it.
        let _ = self.actions.send((action, reply)).await;
        done.await.unwrap_or_else(|_| Err("the cluster is stopping".to_owned()))
    }
}

/// Owns the child process and sends all signals to it, so that no signal can reach another process
/// that reuses its pid.
struct Supervisor {
    id: u64,
    settings: PathBuf,
    test_clock_start_ms: Option<u64>,
    restart_hint: String,
    running: Option<Running>,
    state: watch::Sender<ProcessState>,
}

struct Running {
    child: Child,
    /// The pipe to the node's stdin. A byte starts a graceful shutdown. If the pipe closes, e.g.
    /// because this process dies, the node exits immediately.
    stdin: ChildStdin,
    pid: Pid,
}

/// Sends SIGSTOP to a child, and waits until it has stopped or exited.
///
/// If this process is killed, the system wakes its stopped children, so that they can exit (POSIX,
/// `_exit`, orphaned process groups). It does not wake a child that stops later, which would then
/// keep its data directory locked.
async fn pause(pid: Pid) -> std::io::Result<()> {
    kill_process(pid, Signal::STOP)?;
    // `NOWAIT` leaves the exit status for `Child::wait`.
    let options = WaitIdOptions::STOPPED
        | WaitIdOptions::EXITED
        | WaitIdOptions::NOHANG
        | WaitIdOptions::NOWAIT;
    while waitid(WaitId::Pid(pid), options)?.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl Supervisor {
    async fn supervise(
        mut self,
        mut actions: mpsc::Receiver<(Action, oneshot::Sender<Result<(), String>>)>,
    ) {
        loop {
            tokio::select! {
                ended = wait_for_exit(self.running.as_mut()) => {
                    self.running = None;
                    self.state.send_replace(ProcessState::Ended);
                    let ended = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
                    let what = format!("node {} exited: {ended}", self.id);
                    CliError::new(Exit::Error, what).hint(&self.restart_hint).report();
                }
                action = actions.recv() => {
                    let Some((action, reply)) = action else { return };
                    let _ = reply.send(self.execute(action).await);
                }
            }
        }
    }

    async fn execute(&mut self, action: Action) -> Result<(), String> {
        let failed = |error: std::io::Error| error.to_string();
        let Some(running) = self.running.as_mut() else {
            return match action {
                Action::Start => self.start(),
                Action::Stop => Ok(()),
                Action::Kill | Action::Pause | Action::Resume => {
                    Err(format!("node {} is not running", self.id))
                }
            };
        };
        let pid = running.pid.as_raw_nonzero().get().unsigned_abs();
        let state = match action {
            Action::Start => return Err(format!("node {} is already running", self.id)),
            Action::Pause => {
                pause(running.pid).await.map_err(failed)?;
                ProcessState::Paused { pid }
            }
            Action::Resume => {
                kill_process(running.pid, Signal::CONT).map_err(|error| failed(error.into()))?;
                ProcessState::Running { pid, since: Instant::now() }
            }
            Action::Kill => {
                running.child.kill().await.map_err(failed)?;
                ProcessState::Ended
            }
            Action::Stop => {
                // Resume the process first, because it may be paused. Errors are ignored: it may
                // have just exited.
                let _ = kill_process(running.pid, Signal::CONT);
                let _ = running.stdin.write_all(b"\n").await;
                running.child.wait().await.map_err(failed)?;
                ProcessState::Ended
            }
        };
        if state == ProcessState::Ended {
            self.running = None;
        }
        self.state.send_replace(state);
        Ok(())
    }

    fn start(&mut self) -> Result<(), String> {
        let spawn_error = |error: std::io::Error| format!("cannot start node {}: {error}", self.id);
        let mut command = Command::new(std::env::current_exe().map_err(spawn_error)?);
        command
            .args(["server", "--attached", "--config"])
            .arg(&self.settings)
            .args(self.test_clock_start_ms.map(|ms| format!("--test-clock-start-ms={ms}")))
            .stdin(Stdio::piped());
        // Remove Quorate's variables from the environment of the node, except those that it
        // inherits.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("QUORATE_") && !is_inherited(&text) {
                command.env_remove(&name);
            }
        }
        if std::env::var_os(LOG_LEVEL).is_none() {
            command.env(LOG_LEVEL, DEFAULT_LEVEL);
        }
        // In its own process group the node does not receive the terminal's Ctrl-C; this process
        // shuts all nodes down gracefully instead.
        let mut child = command.process_group(0).spawn().map_err(spawn_error)?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let (Some(pid), Some(stdin)) = (pid, child.stdin.take()) else {
            return Err(format!("node {} exited immediately after starting", self.id));
        };
        self.running = Some(Running { child, stdin, pid });
        let pid = pid.as_raw_nonzero().get().unsigned_abs();
        self.state.send_replace(ProcessState::Running { pid, since: Instant::now() });
        Ok(())
    }
}

/// Waits for the end of the process. Without a process it waits forever.
async fn wait_for_exit(running: Option<&mut Running>) -> std::io::Result<ExitStatus> {
    match running {
        Some(running) => running.child.wait().await,
        None => std::future::pending().await,
    }
}
