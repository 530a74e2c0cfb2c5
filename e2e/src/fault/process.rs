//! Injects faults into any running process: pauses the process, makes its fsync calls slow or fail, or makes its disk appear full. Returns an error
//! if the test machine does not permit the fault.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::BOUND;

/// Sends a signal, by its name as in `STOP`.
///
/// # Errors
/// If there is no such process.
pub fn signal(pid: u32, name: &str) -> Result<()> {
    let status = Command::new("kill").args([&format!("-{name}"), &pid.to_string()]).status()?;
    ensure!(status.success(), "no signal {name} to process {pid}");
    Ok(())
}

/// Pauses a process, and returns when all its threads have stopped and its system calls have ended.
///
/// # Errors
/// If there is no such process.
pub fn pause(pid: u32) -> Result<()> {
    signal(pid, "STOP")?;
    let begin = Instant::now();
    while !stands(pid)? {
        ensure!(begin.elapsed() < BOUND, "process {pid} does not stop");
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Whether all threads of a process are stopped.
fn stands(pid: u32) -> Result<bool> {
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let Ok(stat) = std::fs::read_to_string(thread?.path().join("stat")) else { continue };
        // In the file `stat`, the state of the thread follows its name, which is in parentheses.
        let state = stat.rsplit_once(") ").context("a line of /proc/PID/task/TID/stat")?.1;
        if !state.starts_with('T') {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A fault of the disk, as a process sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    /// Each sync fails, and writes nothing.
    SyncError,
    /// Each sync takes this much longer.
    SyncDelay(Duration),
    /// There is no space for another log file.
    Full,
}

/// An `strace` process that injects a disk fault into another process. Dropping the `Tracer` detaches `strace` and stops the injection.
pub struct Tracer {
    strace: Child,
}

impl Tracer {
    /// Attaches `strace` to the running process `pid`, to inject `fault` into its system calls.
    ///
    /// # Errors
    /// If there is no `strace`, or it may not attach.
    pub fn attach(pid: u32, fault: DiskFault) -> Result<Tracer> {
        let (call, what) = match fault {
            DiskFault::SyncError => ("fdatasync", "error=EIO".to_owned()),
            DiskFault::SyncDelay(delay) => ("fdatasync", format!("delay_enter={}", delay.as_micros())),
            DiskFault::Full => ("fallocate", "error=ENOSPC".to_owned()),
        };
        let (trace, inject) = (format!("trace={call}"), format!("inject={call}:{what}"));
        let mut command = Command::new("strace");
        command.args(["-f", "-o", "/dev/null", "-e", &trace, "-e", &inject, "-p", &pid.to_string()]);
        let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let mut strace = spawned.context("running strace")?;
        let told = strace.stderr.take().map(BufReader::new);
        let mut lines = told.into_iter().flat_map(BufRead::lines).map_while(Result::ok);
        let mut said = String::new();
        while let Some(line) = lines.next() {
            if line.contains(" attached") {
                // Keeps reading the output of `strace`, so that a full pipe never blocks it.
                std::thread::spawn(move || lines.for_each(drop));
                return Ok(Tracer { strace });
            }
            said.push_str(&line);
        }
        // `strace` has closed its output without attaching, so it is exiting.
        let _ = strace.wait();
        bail!("strace does not attach: {said}")
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // Use SIGTERM, not SIGKILL, so that `strace` detaches cleanly from the traced process. Ignore errors: `strace` may have exited already.
        let _ = signal(self.strace.id(), "TERM");
        let _ = self.strace.wait();
    }
}
