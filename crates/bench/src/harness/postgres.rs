//! A PostgreSQL primary with two standbys and quorum commit, and a load for it from `pgbench`.
//!
//! The equivalent of a transition is one prepared statement that changes an indexed status column
//! if it has the expected value, and appends a row to a history table. A commit waits for an fsync
//! on the primary and on either standby, as a commit of three Quorate nodes does.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Signal, geteuid};

use crate::Load;
use crate::harness::process::{free_addresses, signal, tree_cpu_us};
use crate::report::Measurement;

/// The user and group that run PostgreSQL in place of root, which it refuses.
const NOBODY: u32 = 65_534;
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// `fsync` and `synchronous_commit` are on by default. No checkpoint falls into a run.
const SETTINGS: &str = "
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
shared_buffers = 256MB
max_wal_size = 4GB
";
const QUORUM_COMMIT: &str = "synchronous_standby_names = 'ANY 1 (*)'\n";

/// The table has more rows than there are clients, so that the planner uses the primary key.
const SCHEMA: &str = "
CREATE TABLE instances (
    id bigint PRIMARY KEY, status smallint NOT NULL, revision bigint NOT NULL, since timestamptz);
CREATE INDEX ON instances (status, since);
CREATE TABLE history (
    id bigint, revision bigint, source smallint, target smallint, at timestamptz, data json,
    PRIMARY KEY (id, revision));
INSERT INTO instances SELECT id, 0, 1, now() FROM generate_series(0, 9999) id;
ANALYZE instances;
";

const TRANSITION: &str = r"
\set source :target
\set target (:source + 1) % 3
WITH changed AS (
    UPDATE instances SET status = :target, revision = revision + 1, since = now()
    WHERE id = :client_id AND status = :source RETURNING *)
INSERT INTO history SELECT id, revision, :source, status, since, :data FROM changed;
";

/// The primary answers this on its own. Unlike a linearizable read, it does not check that it still
/// is the primary.
const READ: &str = "SELECT * FROM instances WHERE id = :client_id;";

/// A server process; stopped when dropped.
struct Postgres(Child);

impl Drop for Postgres {
    fn drop(&mut self) {
        // Unlike SIGKILL, this also ends the server's child processes.
        let _ = signal(self.0.id(), Signal::QUIT);
        let _ = self.0.wait();
    }
}

/// The programs of PostgreSQL.
pub(crate) struct Installation {
    bin: PathBuf,
}

impl Installation {
    /// Uses the programs in `bin`, or else those that `pg_config` reports.
    pub(crate) fn find(bin: Option<&Path>) -> Result<Installation> {
        let bin = match bin {
            Some(bin) => std::path::absolute(bin)?,
            None => output(Command::new("pg_config").arg("--bindir"))
                .context("looking for PostgreSQL (Debian: apt install postgresql)")?
                .into(),
        };
        Ok(Installation { bin })
    }

    pub(crate) fn version(&self) -> Result<String> {
        output(Command::new(self.bin.join("postgres")).arg("--version"))
    }

    /// Starts a primary and its standbys, with their data in `dir`.
    pub(crate) fn start(&self, dir: &Path, standbys: usize) -> Result<Cluster> {
        let dir = std::path::absolute(dir)?;
        if geteuid().is_root() {
            chown(&dir, Some(NOBODY), Some(NOBODY))?;
            fs::set_permissions(dir.parent().unwrap_or(&dir), fs::Permissions::from_mode(0o755))?;
        }
        let addresses = free_addresses(1 + standbys)?;
        let ports: Vec<&str> = addresses.iter().filter_map(|a| a.rsplit(':').next()).collect();
        let bin = self.bin.clone();
        let port = ports[0].to_owned();
        let mut cluster = Cluster { bin, dir, port, servers: Vec::new() };
        cluster.servers = cluster.start_servers(&ports)?;
        Ok(cluster)
    }

    /// Measures transitions or reads on a new cluster with `window` clients.
    pub(crate) fn measure(&self, load: &Load, window: usize, dir: &Path) -> Result<Measurement> {
        let cluster = self.start(dir, 2)?;
        cluster.query(SCHEMA)?;
        let data = format!(r#"data={{"filler":"{}"}}"#, "x".repeat(load.bytes.saturating_sub(64)));
        let seconds = Duration::try_from_secs_f64(load.seconds.ceil())?.as_secs();
        let before = tree_cpu_us(std::process::id())?;
        let script = if load.read { READ } else { TRANSITION };
        let Run { latencies, elapsed } =
            cluster.pgbench(script, &["target=0".to_owned(), data], window as u64, seconds)?;
        let cpu_us = tree_cpu_us(std::process::id())?.saturating_sub(before);

        let count = latencies.len() as u64;
        let rows: u64 = cluster.query("SELECT count(*) FROM history")?.parse()?;
        ensure!(load.read || rows >= count, "only {rows} of {count} statements changed a row");
        let mut measurement = Measurement::new(window, load.bytes, count, elapsed, latencies);
        measurement.set_totals(cpu_us, 0, 0);
        Ok(measurement)
    }
}

/// Running servers. Programs run in `dir`, as clients of the primary at `port`.
pub(crate) struct Cluster {
    bin: PathBuf,
    dir: PathBuf,
    port: String,
    servers: Vec<Postgres>,
}

/// The results of `pgbench`.
pub(crate) struct Run {
    /// The duration of each run of the script, in microseconds.
    latencies: Vec<u32>,
    /// The duration of the load, without the time to connect.
    pub(crate) elapsed: Duration,
}

impl Cluster {
    /// Runs `script` in a loop on each of `clients` connections. A variable is `NAME=VALUE`.
    pub(crate) fn pgbench(
        &self,
        script: &str,
        variables: &[String],
        clients: u64,
        seconds: u64,
    ) -> Result<Run> {
        fs::write(self.dir.join("script.sql"), script)?;
        let mut pgbench = self.command("pgbench");
        pgbench.args(["--no-vacuum", "--protocol=prepared", "--file=script.sql"]);
        pgbench.args(["--log", "--log-prefix=latencies"]);
        pgbench.args(variables.iter().map(|variable| format!("--define={variable}")));
        pgbench.args([format!("--client={clients}"), format!("--time={seconds}")]);
        let report = output(&mut pgbench)?;
        let rate = report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
        let rate: f64 = rate.context("pgbench reported no rate")?.parse()?;
        let latencies = read_latencies(&self.dir)?;
        Ok(Run { elapsed: Duration::try_from_secs_f64(latencies.len() as f64 / rate)?, latencies })
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.bin.join(program));
        command.current_dir(&self.dir).stdin(Stdio::null());
        command.envs([("PGHOST", "127.0.0.1"), ("PGPORT", &self.port), ("PGUSER", "postgres")]);
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY).env("HOME", &self.dir);
        }
        command
    }

    pub(crate) fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    pub(crate) fn query(&self, sql: &str) -> Result<String> {
        output(self.command("psql").args(["--no-psqlrc", "--tuples-only", "--command", sql]))
    }

    fn start_servers(&self, ports: &[&str]) -> Result<Vec<Postgres>> {
        let initdb = ["--username=postgres", "--auth=trust", "--no-locale", "--encoding=UTF8"];
        output(self.command("initdb").args(initdb).arg(ports[0]))?;
        let settings = self.dir.join(ports[0]).join("postgresql.conf");
        let standbys = ports.len() - 1;
        let replication = if standbys > 0 { QUORUM_COMMIT } else { "" };
        fs::write(&settings, fs::read_to_string(&settings)? + SETTINGS + replication)?;
        let mut servers = vec![self.start(ports[0])?];
        self.wait_for("SELECT true")?;
        for port in &ports[1..] {
            let arguments = ["--write-recovery-conf", "--checkpoint=fast", "--pgdata", port];
            output(self.command("pg_basebackup").args(arguments))?;
            servers.push(self.start(port)?);
        }
        self.wait_for(&format!(
            "SELECT count(*) = {standbys} FROM pg_stat_replication \
             WHERE sync_state = 'quorum' AND state = 'streaming'",
        ))?;
        Ok(servers)
    }

    /// Starts the server whose data directory is named after its port.
    fn start(&self, port: &str) -> Result<Postgres> {
        let log = File::create(self.dir.join(format!("{port}.log")))?;
        let child = self.command("postgres").args(["-D", port, "-p", port]).stderr(log).spawn();
        Ok(Postgres(child.context("starting PostgreSQL")?))
    }

    fn wait_for(&self, condition: &str) -> Result<()> {
        let started = Instant::now();
        loop {
            let result = self.query(condition);
            if result.as_ref().is_ok_and(|value| value == "t") {
                return Ok(());
            }
            ensure!(started.elapsed() < STARTUP_TIMEOUT, "gave up on `{condition}`: {result:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Reads the logs of `pgbench`, whose third column is the latency in microseconds.
fn read_latencies(dir: &Path) -> Result<Vec<u32>> {
    let mut latencies = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("latencies.") {
            for line in fs::read_to_string(entry.path())?.lines() {
                latencies.push(line.split(' ').nth(2).context("a short log line")?.parse()?);
            }
        }
    }
    Ok(latencies)
}

/// Runs a command to its end, and returns its output without surrounding whitespace.
fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("running {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
