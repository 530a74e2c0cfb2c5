//! One run of a program: feeds its stdin, collects a bounded part of what it prints, and makes sure
//! that none of its processes outlives the run.

use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::stdout::{MAX_STDOUT_BYTES, Stdout};

/// How much of the end of stderr is kept.
const MAX_STDERR_BYTES: usize = 4 * 1024;
/// How long the pipes are still read after the program has exited. They stay open if it has left a
/// process in the background.
const PIPE_TIMEOUT: Duration = Duration::from_secs(1);

/// A running program, in a process group of its own. Dropping it kills the whole group.
pub(super) struct Process {
    child: Child,
    group: Pid,
}

/// What a program has left behind.
pub(super) struct Finished {
    pub(super) status: ExitStatus,
    /// Whether all its processes had closed stdout before they were killed.
    pub(super) closed_stdout: bool,
    /// The end of stderr.
    pub(super) stderr: Vec<u8>,
}

struct Exited {
    status: ExitStatus,
    /// How much longer the other processes of the group may take.
    grace: Duration,
}

impl Process {
    pub(super) fn start(command: &mut Command) -> io::Result<Process> {
        // A group of its own lets our signals reach the children of a script. It also keeps the
        // terminal's Ctrl-C from the program, which can therefore finish during a graceful stop.
        command.process_group(0).kill_on_drop(true);
        let child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(Process { child, group: group.expect("a process has an id until it is waited for") })
    }

    /// Sends `input`, and waits for the end of the program. If `cancelled` resolves first, the
    /// group gets SIGTERM, and SIGKILL after `kill_after`.
    pub(super) async fn finish(
        mut self,
        input: &[u8],
        stdout: &mut Stdout<'_>,
        cancelled: impl Future<Output = ()>,
        kill_after: Duration,
    ) -> io::Result<Finished> {
        let mut stderr = Vec::new();
        let (has_exited, grace) = oneshot::channel();
        let write = write_stdin(self.child.stdin.take().expect("stdin is piped"), input);
        let read = read_stdout(self.child.stdout.take().expect("stdout is piped"), stdout, grace);
        let forward =
            forward_stderr(self.child.stderr.take().expect("stderr is piped"), &mut stderr);
        let exit = async {
            let exited = self.wait(cancelled, kill_after).await?;
            let _ = has_exited.send(exited.grace);
            io::Result::Ok(exited)
        };
        let run = async {
            let mut pipes = pin!(async { tokio::join!(write, forward) });
            let mut exit = pin!(exit);
            tokio::select! {
                _ = &mut pipes => exit.await,
                exited = &mut exit => {
                    let exited = exited?;
                    let _ = timeout(exited.grace, pipes).await;
                    Ok(exited)
                }
            }
        };
        // All pipes are served concurrently, because a program blocks as soon as one is full.
        let (exited, closed_stdout) = tokio::join!(run, read);
        Ok(Finished { status: exited?.status, closed_stdout, stderr })
    }

    async fn wait(
        &mut self,
        cancelled: impl Future<Output = ()>,
        kill_after: Duration,
    ) -> io::Result<Exited> {
        tokio::select! {
            status = self.child.wait() => return Ok(Exited { status: status?, grace: PIPE_TIMEOUT }),
            () = cancelled => {}
        }
        let signalled = Instant::now();
        self.signal(Signal::TERM);
        if timeout(kill_after, self.child.wait()).await.is_err() {
            self.signal(Signal::KILL);
        }
        let status = self.child.wait().await?;
        // A shell dies of SIGTERM immediately, but the program that it ran may still be cleaning
        // up.
        let grace = kill_after.saturating_sub(signalled.elapsed()).max(PIPE_TIMEOUT);
        Ok(Exited { status, grace })
    }

    fn signal(&self, signal: Signal) {
        // This fails if all processes of the group have already ended.
        let _ = kill_process_group(self.group, signal);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// Writes the input and closes the pipe. A program need not read it, so errors do not count.
async fn write_stdin(mut pipe: ChildStdin, input: &[u8]) {
    let _ = pipe.write_all(input).await;
}

/// Returns whether the pipe was closed within the `grace` that starts when the program exits.
async fn read_stdout(
    mut pipe: ChildStdout,
    stdout: &mut Stdout<'_>,
    mut grace: oneshot::Receiver<Duration>,
) -> bool {
    let mut chunk = vec![0; 64 * 1024];
    let mut left = loop {
        tokio::select! {
            read = pipe.read(&mut chunk) => match read {
                Ok(len @ 1..) => stdout.write(&chunk[..len]).await,
                end => return end.is_ok(),
            },
            grace = &mut grace => break grace.unwrap_or_default(),
        }
    };
    // The time of appends does not count, or a slow cluster would cut off the last lines.
    let mut bytes = 0;
    while bytes <= MAX_STDOUT_BYTES {
        let started = Instant::now();
        let Ok(read) = timeout(left, pipe.read(&mut chunk)).await else { break };
        left = left.saturating_sub(started.elapsed());
        let Ok(len @ 1..) = read else { return read.is_ok() };
        stdout.write(&chunk[..len]).await;
        bytes += len;
    }
    false
}

/// Copies the program's stderr to ours, and keeps its end.
async fn forward_stderr(mut pipe: ChildStderr, end: &mut Vec<u8>) {
    let mut ours = tokio::io::stderr();
    let mut chunk = vec![0; 8 * 1024];
    while let Ok(len @ 1..) = pipe.read(&mut chunk).await {
        end.extend_from_slice(&chunk[..len]);
        end.drain(..end.len().saturating_sub(MAX_STDERR_BYTES));
        // The task must not fail because the worker's log has no reader any more.
        let _ = ours.write_all(&chunk[..len]).await;
        let _ = ours.flush().await;
    }
}
