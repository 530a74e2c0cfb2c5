//! One run of a program: feeds its stdin, collects a bounded part of what it prints, and makes sure
//! that none of its processes outlives the run.

use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, timeout};

/// How much of stdout is kept. It is well above the size of a context, to allow for indentation.
pub(super) const MAX_STDOUT_BYTES: usize = 1024 * 1024;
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
    /// The start of stdout. It exceeds [`MAX_STDOUT_BYTES`] only if the program has done so.
    pub(super) stdout: Vec<u8>,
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
        cancelled: impl Future<Output = ()>,
        kill_after: Duration,
    ) -> io::Result<Finished> {
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        let status = {
            let write = write_stdin(self.child.stdin.take().expect("stdin is piped"), input);
            let read = read_stdout(self.child.stdout.take().expect("stdout is piped"), &mut stdout);
            let forward =
                forward_stderr(self.child.stderr.take().expect("stderr is piped"), &mut stderr);
            // All pipes are served at once, because a program blocks as soon as one is full.
            let mut pipes = pin!(async { tokio::join!(write, read, forward) });
            let mut exit = pin!(self.wait(cancelled, kill_after));
            tokio::select! {
                _ = &mut pipes => exit.await?.status,
                exited = &mut exit => {
                    let Exited { status, grace } = exited?;
                    let _ = timeout(grace, pipes).await;
                    status
                }
            }
        };
        Ok(Finished { status, stdout, stderr })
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
        // A shell dies of SIGTERM at once, but the program that it ran may still be cleaning up.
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

async fn read_stdout(mut pipe: ChildStdout, start: &mut Vec<u8>) {
    let mut chunk = vec![0; 8 * 1024];
    while let Ok(len @ 1..) = pipe.read(&mut chunk).await {
        start.extend_from_slice(&chunk[..len]);
        start.truncate(MAX_STDOUT_BYTES + 1);
    }
}

/// Copies the program's stderr to ours, and keeps its end.
async fn forward_stderr(mut pipe: ChildStderr, end: &mut Vec<u8>) {
    let mut ours = tokio::io::stderr();
    let mut chunk = vec![0; 8 * 1024];
    while let Ok(len @ 1..) = pipe.read(&mut chunk).await {
        end.extend_from_slice(&chunk[..len]);
        end.drain(..end.len().saturating_sub(MAX_STDERR_BYTES));
        // The task must not fail because nobody reads the worker's log any more.
        let _ = ours.write_all(&chunk[..len]).await;
        let _ = ours.flush().await;
    }
}
