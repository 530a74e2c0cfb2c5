//! A node of a `dev` cluster: a process that runs `quorate server`. The user can kill, pause and start it again.

use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};

use quorate_api::meaning::Exit;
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
pub(crate) enum State {
    /// The process is running.
    Running { pid: u32 },
    /// The process received SIGSTOP, and does nothing until it receives SIGCONT.
    Paused { pid: u32 },
    /// The node's process has exited, or was not started yet.
    Ended,
}

/// An action on the process of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Kill the process at once, as `kill -9` does.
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
    state: watch::Receiver<State>,
    orders: mpsc::Sender<(Action, oneshot::Sender<Result<(), String>>)>,
}

impl DevNode {
    /// Starts the process. `help` says how the user can start it again if it ends.
    pub(crate) fn start(
        id: u64,
        [api, peer]: [String; 2],
        data_dir: PathBuf,
        settings: PathBuf,
        help: String,
    ) -> Result<DevNode, CliError> {
        let (told, state) = watch::channel(State::Ended);
        let (orders, taken) = mpsc::channel(1);
        let mut supervisor = Supervisor { id, settings, help, running: None, told };
        supervisor.start().map_err(|what| CliError::new(Exit::Error, what))?;
        tokio::spawn(supervisor.keep(taken));
        Ok(DevNode { id, api, peer, data_dir, state, orders })
    }

    pub(crate) fn state(&self) -> State {
        *self.state.borrow()
    }

    /// Returns when the process has ended.
    pub(crate) async fn ended(&self) {
        let _ = self.state.clone().wait_for(|state| *state == State::Ended).await;
    }

    /// Waits until the node's process is paused or has exited.
    pub(crate) async fn stopped_running(&self) {
        let mut state = self.state.clone();
        // `wait_for` fails only while the whole program shuts down, so its error is ignored.
        let _ = state.wait_for(|state| !matches!(state, State::Running { .. })).await;
    }

    /// Kills, pauses, resumes, starts or stops the process, and waits until that is done.
    pub(crate) async fn order(&self, order: Action) -> Result<(), String> {
        let (answer, done) = oneshot::channel();
        // Sending the order fails only during shutdown. It is safe to ignore that failure, because `done.await` below then returns an error.
        let _ = self.orders.send((order, answer)).await;
        done.await.unwrap_or_else(|_| Err("the cluster is stopping".to_owned()))
    }
}

/// Owns the child process and sends all signals to it, so that no signal can reach another process that reuses its pid.
struct Supervisor {
    id: u64,
    settings: PathBuf,
    help: String,
    running: Option<Running>,
    told: watch::Sender<State>,
}

struct Running {
    child: Child,
    /// The pipe to the node's stdin. A byte starts a graceful shutdown. If the pipe closes, e.g. because this program dies, the node exits at once.
    stdin: ChildStdin,
    pid: Pid,
}

/// Sends SIGSTOP to a child, and waits until it has stopped or exited.
///
/// If this program is killed, the system wakes its stopped children, so that they can exit (POSIX, `_exit`, orphaned process groups). It does not wake
/// a child that stops later, which would then keep its data directory locked.
async fn pause(pid: Pid) -> std::io::Result<()> {
    kill_process(pid, Signal::STOP)?;
    // `NOWAIT` leaves the exit status for `Child::wait`.
    let options =
        WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    while waitid(WaitId::Pid(pid), options)?.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl Supervisor {
    async fn keep(mut self, mut orders: mpsc::Receiver<(Action, oneshot::Sender<Result<(), String>>)>) {
        loop {
            tokio::select! {
                ended = end_of(self.running.as_mut()) => {
                    self.running = None;
                    self.told.send_replace(State::Ended);
                    let ended = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
                    let what = format!("node {} has ended: {ended}", self.id);
                    CliError::new(Exit::Error, what).hint(&self.help).report();
                }
                order = orders.recv() => {
                    let Some((order, answer)) = order else { return };
                    let _ = answer.send(self.execute(order).await);
                }
            }
        }
    }

    async fn execute(&mut self, order: Action) -> Result<(), String> {
        let failed = |error: std::io::Error| error.to_string();
        let Some(running) = self.running.as_mut() else {
            return match order {
                Action::Start => self.start(),
                Action::Stop => Ok(()),
                Action::Kill | Action::Pause | Action::Resume => {
                    Err(format!("node {} does not run", self.id))
                }
            };
        };
        let pid = running.pid.as_raw_nonzero().get().unsigned_abs();
        let state = match order {
            Action::Start => return Err(format!("node {} runs already", self.id)),
            Action::Pause => {
                pause(running.pid).await.map_err(failed)?;
                State::Paused { pid }
            }
            Action::Resume => {
                kill_process(running.pid, Signal::CONT).map_err(|error| failed(error.into()))?;
                State::Running { pid }
            }
            Action::Kill => {
                running.child.kill().await.map_err(failed)?;
                State::Ended
            }
            Action::Stop => {
                // Resume the process first, because it may be paused. Errors are ignored: it may have just exited.
                let _ = kill_process(running.pid, Signal::CONT);
                let _ = running.stdin.write_all(b"\n").await;
                running.child.wait().await.map_err(failed)?;
                State::Ended
            }
        };
        if state == State::Ended {
            self.running = None;
        }
        self.told.send_replace(state);
        Ok(())
    }

    fn start(&mut self) -> Result<(), String> {
        let cannot = |error: std::io::Error| format!("cannot start node {}: {error}", self.id);
        let mut command = Command::new(std::env::current_exe().map_err(cannot)?);
        command.args(["server", "--attached", "--config"]).arg(&self.settings).stdin(Stdio::piped());
        // Remove Quorate's variables from the environment of the node, except the settings for logging and tracing.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("QUORATE_") && !is_inherited(&text) {
                command.env_remove(&name);
            }
        }
        if std::env::var_os(LOG_LEVEL).is_none() {
            command.env(LOG_LEVEL, DEFAULT_LEVEL);
        }
        // In its own process group the node does not receive the terminal's Ctrl-C; this program shuts all nodes down gracefully instead.
        let mut child = command.process_group(0).spawn().map_err(cannot)?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let (Some(pid), Some(stdin)) = (pid, child.stdin.take()) else {
            return Err(format!("node {} exited immediately after its start", self.id));
        };
        self.running = Some(Running { child, stdin, pid });
        self.told.send_replace(State::Running { pid: pid.as_raw_nonzero().get().unsigned_abs() });
        Ok(())
    }
}

/// Waits for the end of the process. Without a process it waits forever.
async fn end_of(running: Option<&mut Running>) -> std::io::Result<ExitStatus> {
    match running {
        Some(running) => running.child.wait().await,
        None => std::future::pending().await,
    }
}
