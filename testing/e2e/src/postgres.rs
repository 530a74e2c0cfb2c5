//! A real PostgreSQL server, which `.ci/install-tools` installs.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::free_address;
use crate::process::{Daemon, output};

/// A server with the database and the user `postgres`, and no password.
pub struct Postgres {
    daemon: Option<Daemon>,
    address: String,
    dir: tempfile::TempDir,
}

impl Postgres {
    /// Starts a server on a free port, and waits until it accepts connections.
    pub fn start() -> Result<Postgres> {
        Postgres::start_in(&std::env::temp_dir(), &[])
    }

    /// Like [`start`](Self::start), with the data below `parent`. Each setting is `NAME=VALUE`.
    pub fn start_in(parent: &Path, settings: &[&str]) -> Result<Postgres> {
        let mut initdb = command("initdb");
        initdb.args([
            "--username=postgres",
            "--auth=trust",
            "--no-locale",
            "--encoding=UTF8",
            "--no-sync",
        ]);
        initdb.args(settings.iter().flat_map(|setting| ["--set", setting]));
        Postgres::create(&mut initdb, parent)
    }

    /// Starts a standby of this server, with its data below `parent`.
    pub fn start_standby(&self, parent: &Path) -> Result<Postgres> {
        let mut backup = command("pg_basebackup");
        backup.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync"]);
        backup.args(["--dbname", &self.url()]);
        Postgres::create(&mut backup, parent)
    }

    /// Starts a server on the data directory that `program` creates.
    fn create(program: &mut Command, parent: &Path) -> Result<Postgres> {
        let dir = tempfile::tempdir_in(parent)?;
        let (status, text) = output(program.arg("--pgdata").arg(dir.path().join("data")))?;
        ensure!(status.success(), "{program:?} has failed; see .ci/install-tools\n{text}");
        let mut server = Postgres { daemon: None, address: free_address()?, dir };
        server.restart()?;
        Ok(server)
    }

    /// The `host:port` of the server.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The URL of the database.
    pub fn url(&self) -> String {
        format!("postgres://postgres@{}/postgres", self.address)
    }

    /// Ends all processes of the server together, so that the next start recovers from its log.
    /// After SIGKILL, the other processes would live on.
    pub fn crash(&mut self) -> Result<()> {
        let Some(daemon) = self.daemon.take() else { return Ok(()) };
        daemon.stop("QUIT").map(drop)
    }

    /// Starts the server after a [`crash`](Self::crash).
    pub fn restart(&mut self) -> Result<()> {
        let (host, port) = self.address.split_once(':').context("the address has no port")?;
        let data = self.dir.path().join("data");
        let mut postgres = command("postgres");
        postgres.arg("-D").arg(&data).args(["-h", host, "-p", port, "-k", ""]);
        let daemon = self.daemon.insert(Daemon::spawn(&mut postgres)?);
        let pid = daemon.pid().to_string();
        daemon.wait_until(|| {
            let status = std::fs::read_to_string(data.join("postmaster.pid")).unwrap_or_default();
            status.lines().next() == Some(&pid) && status.lines().any(|line| line.trim() == "ready")
        })
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = self.crash();
    }
}

/// A command for a program that refuses to run as root, as PostgreSQL does. In a user namespace it
/// has another id, and unlike a real other user, it can still reach a checkout in root's home.
pub fn command(program: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-user=1000", "--map-group=1000", program]);
    command
}
