//! `quorate-postgres` connects a Quorate cluster to PostgreSQL (ADR 25).
//!
//! - `mirror`: copies instances and events from the cluster into tables
//! - `outbox`: sends the rows of a table to the cluster
//! - `cluster`: ties a schema to one cluster
//! - `database`: connections, the schema, and the leases that let several copies run
//! - `json`: values as PostgreSQL can store them
//! - `monitoring`: health and metrics
//!
//! The program keeps no state of its own. After an error it connects again, and continues from what
//! the database has committed.

mod cluster;
mod database;
mod json;
mod mirror;
mod monitoring;
mod outbox;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};
use quorate_client::{Client, ClientConfig};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::database::{Database, Lease};
use crate::monitoring::{Health, Metrics};

/// How long a call to the cluster keeps trying. A transaction may be idle for that long.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Connects Quorate to PostgreSQL
#[derive(Parser)]
#[command(
    version,
    after_help = "The cluster is set by QUORATE_ENDPOINTS, QUORATE_CERTS, QUORATE_TOKEN and QUORATE_EXPECT_CLUSTER."
)]
struct Cli {
    /// The database, such as postgres://user:password@host/name
    #[arg(long, env = "DATABASE_URL", hide_env_values = true, global = true, value_name = "URL")]
    database_url: Option<String>,
    /// A PEM file with the CA of the database's certificate [default: the CAs of the system]
    #[arg(long, global = true, value_name = "FILE")]
    database_ca: Option<PathBuf>,
    /// The schema for the tables. Each cluster needs its own
    #[arg(long, default_value = "quorate", global = true, value_name = "NAME")]
    schema: String,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create the schema and its tables, and exit. `run` does this too
    Init,
    /// Run the mirror and the outbox. A second copy waits, and takes over if the first one fails
    Run(RunArgs),
    /// Make the connector reload the mirror, which also repairs its tables
    Reload {
        /// Delete the events that the cluster no longer has. Needed after a gap in the feed
        #[arg(long)]
        discard_history: bool,
    },
    /// Reassign the schema and its pending rows to another cluster, such as a restored one
    SwitchCluster {
        /// The id of the cluster to which the schema belongs now
        #[arg(long, value_parser = cluster_id, value_name = "ID")]
        from: String,
        /// The id of the cluster that replaces it
        #[arg(long, value_parser = cluster_id, value_name = "ID")]
        to: String,
        #[command(flatten)]
        restore: outbox::Restore,
    },
}

#[derive(Args)]
struct RunArgs {
    /// Mirror only these machines [default: all that the credentials may read]
    #[arg(long = "machine", value_name = "NAME", conflicts_with = "no_mirror")]
    machines: Vec<String>,
    /// Run only the outbox
    #[arg(long, conflicts_with = "no_outbox")]
    no_mirror: bool,
    /// Run only the mirror
    #[arg(long)]
    no_outbox: bool,
    /// How often an empty outbox is checked for new rows
    #[arg(long, default_value = "20ms", value_parser = poll_interval, value_name = "DURATION")]
    poll_interval: Duration,
    /// How long rows stay in the outbox once they are applied or deferred
    #[arg(long, default_value = "7d", value_parser = retention, value_name = "DURATION")]
    outbox_retention: Duration,
    /// Serve /livez, /readyz and /metrics on this address
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
}

/// An error in the settings, which ends the program because no retry can help.
#[derive(Debug)]
struct Fatal(String);

impl fmt::Display for Fatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Fatal {}

fn cluster_id(text: &str) -> Result<String> {
    let is_valid = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    anyhow::ensure!(is_valid, "must be 32 hex digits; see `quorate cluster status -o json`");
    Ok(text.to_ascii_lowercase())
}

fn poll_interval(text: &str) -> Result<Duration> {
    let interval = humantime::parse_duration(text)?;
    anyhow::ensure!((1..=10_000).contains(&interval.as_millis()), "must be between 1ms and 10s");
    Ok(interval)
}

fn retention(text: &str) -> Result<Duration> {
    let period = humantime::parse_duration(text)?;
    anyhow::ensure!(period.as_secs() <= 100 * 366 * 86_400, "must be at most 100 years");
    Ok(period)
}

#[tokio::main]
async fn main() -> ExitCode {
    let filter =
        EnvFilter::try_from_default_env().unwrap_or_else(|_| "info,tokio_postgres=warn".into());
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_target(false);
    logs.with_ansi(false).with_writer(std::io::stderr).init();
    match execute(Cli::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn execute(cli: Cli) -> Result<()> {
    let url = cli.database_url.context("set DATABASE_URL, or pass --database-url")?;
    let database = Database::new(&url, cli.database_ca.as_deref(), &cli.schema)?;
    match cli.command {
        Command::Init => database.connect().await.map(drop),
        Command::Run(args) => run(&database, args).await,
        Command::Reload { discard_history } => {
            let config = ClientConfig::from_env()?.with_retry_timeout(CALL_TIMEOUT);
            let cluster = cluster::identify(&config).await;
            let cluster =
                cluster.context("cannot identify the cluster; check QUORATE_ENDPOINTS")?;
            let connection = database.open().await?;
            let requested = mirror::request_load(&connection, &cluster, discard_history).await;
            requested.context("cannot reload the mirror")?;
            println!("requested a reload; the log of the running connector shows its progress");
            if !discard_history {
                println!(
                    "if that log reports a gap in the feed, the reload needs --discard-history"
                );
            }
            Ok(())
        }
        Command::SwitchCluster { from, to, restore } => {
            let config = ClientConfig::from_env()?.with_retry_timeout(CALL_TIMEOUT);
            let switched =
                cluster::switch(&database.open().await?, config, &from, &to, &restore).await;
            let undone =
                switched.with_context(|| format!("cannot switch the schema {}", cli.schema))?;
            println!("the schema {} now belongs to the cluster {to}", cli.schema);
            println!("rows of the outbox that the restore has undone: {}", undone.rows);
            if undone.purged > 0 {
                println!("{} of them belong to purged instances, and stay undone", undone.purged);
            }
            println!("if the mirror has undone changes, it waits for `reload --discard-history`");
            Ok(())
        }
    }
}

async fn run(database: &Database, args: RunArgs) -> Result<()> {
    let config = ClientConfig::from_env()?.with_retry_timeout(CALL_TIMEOUT);
    // Invalid settings must end the program here, because later errors are retried.
    Client::new(config.clone())?;
    let metrics = Metrics::new(!args.no_mirror, !args.no_outbox);
    if let Some(address) = args.listen {
        let listener = monitoring::bind(address);
        let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
        tokio::spawn(monitoring::serve(listener, metrics.clone()));
    }
    // Stopping at any point is as safe as a crash, so the work need not finish.
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = run_parts(database, config, &args, &metrics) => return result,
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    tokio::join!(Lease::release(database, mirror::PART), Lease::release(database, outbox::PART));
    Ok(())
}

/// Returns only with a [`Fatal`] error.
async fn run_parts(
    database: &Database,
    config: ClientConfig,
    args: &RunArgs,
    metrics: &Metrics,
) -> Result<()> {
    let cluster = retry("connector", &[&metrics.mirror, &metrics.outbox], async || {
        // The application needs the outbox even while the cluster is down.
        let (connected, cluster) = tokio::join!(database.connect(), cluster::identify(&config));
        connected.and(cluster)
    })
    .await?;
    let client = Client::new(config.clone().with_cluster(&cluster))?;
    let mirror = supervise(database, &cluster, mirror::PART, &metrics.mirror, async |lease| {
        let result = mirror::run(lease, &client, &args.machines, metrics).await;
        // Another copy may take over, and repair them.
        metrics.stale_tables.set(0);
        result
    });
    let settings =
        outbox::Settings { poll_interval: args.poll_interval, retention: args.outbox_retention };
    let outbox = supervise(database, &cluster, outbox::PART, &metrics.outbox, async |lease| {
        cluster::check_history(lease, &client, &cluster).await?;
        outbox::run(lease, &client, settings, metrics).await
    });
    tokio::select! {
        error = cluster::wait_until_replaced(&config, database.schema(), &cluster) => Err(error.into()),
        result = mirror, if !args.no_mirror => result,
        result = outbox, if !args.no_outbox => result,
    }
}

/// Runs `work` whenever this process has the lease of `part`.
async fn supervise(
    database: &Database,
    cluster: &str,
    part: &'static str,
    health: &Health,
    work: impl AsyncFn(&Lease) -> Result<()>,
) -> Result<()> {
    retry(part, &[health], async || {
        let lease = Lease::acquire(database, part, cluster, || health.on_standby()).await?;
        health.on_active();
        let result = work(&lease).await;
        drop(lease);
        // The cause may be one that another copy does not have.
        Lease::release(database, part).await;
        result
    })
    .await
}

/// Repeats `attempt` until it succeeds, or its error is [`Fatal`].
async fn retry<T>(
    name: &str,
    affected: &[&Health],
    attempt: impl AsyncFn() -> Result<T>,
) -> Result<T> {
    let mut backoff = MIN_BACKOFF;
    let mut logged = String::new();
    loop {
        let started = Instant::now();
        let cause = match attempt().await {
            Err(error) if !error.is::<Fatal>() => format!("{error:#}"),
            result => return result,
        };
        affected.iter().for_each(|health| health.on_error());
        let has_run = started.elapsed() > MAX_BACKOFF;
        if has_run || cause != logged {
            tracing::warn!("the {name} will try again: {cause}");
            logged = cause;
        }
        backoff = if has_run { MIN_BACKOFF } else { MAX_BACKOFF.min(2 * backoff) };
        tokio::time::sleep(backoff).await;
    }
}
