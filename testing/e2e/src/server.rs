//! A single `quorate server`, for tests that choose its command line.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::process::{Daemon, output};
use crate::{command, free_address, http};

/// A node that listens. It is killed on drop.
pub struct Server {
    /// The process.
    pub daemon: Daemon,
    /// The `host:port` for clients.
    pub api: String,
    /// The `host:port` for peers.
    pub peer: String,
    /// The data directory, unless the caller has chosen one.
    dir: Option<TempDir>,
}

impl Server {
    /// Runs a command that starts a node, and waits until the node listens.
    pub fn spawn(command: &mut Command) -> Result<Server> {
        let daemon = Daemon::spawn(command)?;
        let line = daemon.wait_for_line("quorate server: clients ")?;
        let addresses = line.split_once("://").and_then(|(_, rest)| rest.split_once(", peers "));
        let (api, peer) = addresses.with_context(|| format!("no addresses in `{line}`"))?;
        Ok(Server { daemon, api: api.to_owned(), peer: peer.to_owned(), dir: None })
    }

    /// Like [`restore_paused`](Self::restore_paused), and then resumes the cluster.
    pub fn restore(env: &[(String, String)], source: &str, args: &[&str]) -> Result<Server> {
        let server = Server::restore_paused(env, source, args)?;
        server.resume_cluster()?;
        Ok(server)
    }

    /// Ends the pause after a restore. Fails if there is none.
    pub fn resume_cluster(&self) -> Result<()> {
        let (_, text) = output(command()?.args([
            "cluster",
            "resume",
            "--timeout=1m",
            "--endpoint",
            &self.api,
        ]))?;
        ensure!(text.contains("resumed the cluster"), "{text}");
        Ok(())
    }

    /// Restores the backup `source` into a temporary directory, starts a node on it, and waits until
    /// that is ready. `args` are passed to `quorate backup restore`, and `env` also to the node.
    pub fn restore_paused(env: &[(String, String)], source: &str, args: &[&str]) -> Result<Server> {
        let dir = tempfile::tempdir()?;
        let mut restore = command()?;
        restore.args(["backup", "restore", source, "--data-dir"]).arg(dir.path());
        let (status, text) = output(restore.args(args).envs(env.iter().cloned()))?;
        ensure!(status.success(), "{restore:?}: {text}");
        let mut node = command()?;
        node.args(["server", "--config"]).arg(dir.path().join("recovered.toml"));
        Server::start_ready(node.envs(env.iter().cloned()), dir)
    }

    /// Adds a node to the cluster of this restored one, and waits until it is ready.
    pub fn join(&self) -> Result<Server> {
        let dir = tempfile::tempdir()?;
        let restored = self.dir.as_ref().context("the server was not restored")?.path();
        let mut node = command()?;
        node.args(["server", "--join", &self.peer, "--data-dir"]).arg(dir.path());
        node.arg("--set").arg(recovered_token(restored)?);
        Server::start_ready(&mut node, dir)
    }

    fn start_ready(node: &mut Command, dir: TempDir) -> Result<Server> {
        node.args(["--listen-api", &free_address()?, "--listen-peer", &free_address()?]);
        let mut server = Server::spawn(node)?;
        server.daemon.wait_until(|| http::is_ok(&server.api, "/readyz"))?;
        Ok(Server { dir: Some(dir), ..server })
    }
}

/// Returns the argument of `--set` that gives a node the token of the cluster that was restored or
/// recovered into `dir`.
pub fn recovered_token(dir: &Path) -> Result<String> {
    let settings = std::fs::read_to_string(dir.join("recovered.toml"))?;
    let token = settings.lines().find_map(|line| line.strip_prefix("token = "));
    Ok(format!("cluster.token={}", token.context("no token")?.trim_matches('"')))
}
