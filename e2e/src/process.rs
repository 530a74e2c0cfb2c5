//! Runs third-party programs, with a deadline and with their output captured.

use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result, ensure};
use tempfile::NamedTempFile;

use crate::wait_until;

/// A background process that is killed on drop. Its output is printed if the test fails.
pub struct Daemon {
    child: Child,
    output: NamedTempFile,
}

impl Daemon {
    /// Starts `command`.
    pub fn spawn(command: &mut Command) -> Result<Daemon> {
        let output = NamedTempFile::new()?;
        command
            .stdin(Stdio::null())
            .stdout(output.as_file().try_clone()?)
            .stderr(output.as_file().try_clone()?);
        let child = command
            .spawn()
            .with_context(|| format!("cannot run {command:?}; see .ci/install-tools"))?;
        Ok(Daemon { child, output })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until `is_ready` returns true. Fails if the process exits first.
    pub fn wait_until(&mut self, is_ready: impl Fn() -> bool) -> Result<()> {
        wait_until("the process is ready", || self.has_exited() || is_ready())?;
        ensure!(!self.has_exited(), "the process has exited:\n{}", self.output()?);
        Ok(())
    }

    /// Returns what the process has written to stdout and stderr so far.
    pub fn output(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(self.output.path())?).into_owned())
    }

    /// Whether the process has ended.
    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!(
                "--- output of process {} ---\n{}",
                self.child.id(),
                self.output().unwrap_or_default()
            );
        }
    }
}

/// Runs `command` for at most [`TIMEOUT`](crate::TIMEOUT). Returns its status and combined output.
pub fn output(command: &mut Command) -> Result<(ExitStatus, String)> {
    let mut process = Daemon::spawn(command)?;
    let exited = wait_until("the process exits", || process.has_exited());
    let output = process.output()?;
    exited.with_context(|| format!("{command:?}\n{output}"))?;
    Ok((process.child.wait()?, output))
}
