//! A PostgreSQL primary with two standbys and quorum commit, and a load for it from `pgbench`.
//!
//! The equivalent of a transition is one prepared statement that changes an indexed status column
//! if it has the expected value, and appends a row to a history table. A commit waits for an fsync
//! on the primary and on either standby, as a commit of three Quorate nodes does.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::postgres::Postgres;
use quorate_e2e::wait_for;

use crate::Load;
use crate::harness::process::tree_cpu_us;
use crate::report::Measurement;

/// `fsync` and `synchronous_commit` are on by default. No checkpoint falls into a run.
pub(crate) const SETTINGS: &[&str] = &["shared_buffers=256MB", "max_wal_size=4GB"];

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

/// The version of the PostgreSQL in `PATH`.
pub(crate) fn version() -> Result<String> {
    output(Command::new("postgres").arg("--version"))
}

/// Measures transitions or reads on a new cluster with `window` clients.
pub(crate) fn measure(load: &Load, window: usize, dir: &Path) -> Result<Measurement> {
    let cluster = Cluster::start(dir)?;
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

/// A primary and its standbys.
pub(crate) struct Cluster {
    primary: Postgres,
    _standbys: Vec<Postgres>,
    dir: PathBuf,
}

/// The results of `pgbench`.
pub(crate) struct Run {
    /// The duration of each run of the script, in microseconds.
    latencies: Vec<u32>,
    /// The duration of the load, without the time to connect.
    pub(crate) elapsed: Duration,
}

impl Run {
    pub(crate) fn per_second(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64()
    }
}

impl Cluster {
    /// Starts the servers with their data in `dir`, and waits until both standbys are streaming.
    pub(crate) fn start(dir: &Path) -> Result<Cluster> {
        let primary = Postgres::start_in(dir, SETTINGS)?;
        let standbys = vec![primary.start_standby(dir)?, primary.start_standby(dir)?];
        let cluster = Cluster { primary, _standbys: standbys, dir: dir.to_owned() };
        // With this among the initial settings, `initdb` would wait for a standby forever.
        cluster.query("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'")?;
        cluster.query("SELECT pg_reload_conf()")?;
        let count = "SELECT count(*) FROM pg_stat_replication \
                     WHERE sync_state = 'quorum' AND state = 'streaming'";
        wait_for("the standbys stream", || Ok((cluster.query(count)? == "2").then_some(())))?;
        // Otherwise the new files would be written back during the measurement.
        rustix::fs::syncfs(fs::File::open(dir)?)?;
        Ok(cluster)
    }

    /// Starts only a primary, with its data in `dir`.
    pub(crate) fn start_without_standbys(dir: &Path) -> Result<Cluster> {
        let primary = Postgres::start_in(dir, SETTINGS)?;
        Ok(Cluster { primary, _standbys: Vec::new(), dir: dir.to_owned() })
    }

    /// The URL of the primary.
    pub(crate) fn url(&self) -> String {
        self.primary.url()
    }

    /// Runs `script` in a loop on each of `clients` connections. A variable is `NAME=VALUE`.
    pub(crate) fn pgbench(
        &self,
        script: &str,
        variables: &[String],
        clients: u64,
        seconds: u64,
    ) -> Result<Run> {
        fs::write(self.dir.join("script.sql"), script)?;
        let mut pgbench = Command::new("pgbench");
        pgbench.args(["--no-vacuum", "--protocol=prepared", "--file=script.sql"]);
        pgbench.args(["--log", "--log-prefix=latencies"]);
        pgbench.args(variables.iter().map(|variable| format!("--define={variable}")));
        pgbench.args([format!("--client={clients}"), format!("--time={seconds}")]);
        let report = output(pgbench.arg(self.primary.url()).current_dir(&self.dir))?;
        let rate = report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
        let rate: f64 = rate.context("pgbench reported no rate")?.parse()?;
        let latencies = read_latencies(&self.dir)?;
        Ok(Run { elapsed: Duration::try_from_secs_f64(latencies.len() as f64 / rate)?, latencies })
    }

    pub(crate) fn query(&self, sql: &str) -> Result<String> {
        let arguments = ["--no-psqlrc", "--tuples-only", "--command", sql];
        output(Command::new("psql").args(arguments).arg(self.primary.url()))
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
