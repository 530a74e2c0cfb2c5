//! `quorate dev --test-clock`.

use quorate_api::status_codes::Exit;
use quorate_client::Client;

use super::{Cluster, DevArgs, POLL_INTERVAL, check_running, initialized_size};
use crate::error::CliError;
use crate::time::{now_ms, utc_ms};

/// Marks the data directory of a cluster with a test clock. The nodes refuse data of the wrong kind
/// too, but only after they have started.
const MARKER_FILE: &str = "TEST_CLOCK";

/// Reads the value of `--test-clock`, as milliseconds since the Unix epoch.
pub(super) fn parse_start(text: &str) -> Result<u64, String> {
    let time_ms = if text == "now" { now_ms() } else { utc_ms(text)? };
    // The rules of time zones end with 2199, and a much earlier start is probably a typing error.
    if !(utc_ms("2020-01-01")?..utc_ms("2200-01-01")?).contains(&time_ms) {
        return Err("a test clock must start in the years 2020 to 2199".to_owned());
    }
    Ok(time_ms)
}

/// Fails if the data directory has a cluster with the other kind of clock.
pub(super) fn check_data(args: &DevArgs) -> Result<(), CliError> {
    let dir = &args.data_dir;
    let kind = match (dir.join(MARKER_FILE).exists(), args.test_clock) {
        (true, None) => "with",
        (false, Some(_)) if initialized_size(dir).is_some() => "without",
        _ => return Ok(()),
    };
    let what = format!("{} contains a cluster {kind} a test clock", dir.display());
    Err(CliError::new(Exit::Error, what)
        .hint(format!("start it {kind} --test-clock, or choose another directory with --data-dir")))
}

pub(super) fn mark_data(args: &DevArgs) -> Result<(), CliError> {
    let path = args.data_dir.join(MARKER_FILE);
    let file = std::fs::File::options().create(true).append(true).open(&path);
    file.map(drop).map_err(|error| CliError::file(&path, "write", &error))
}

/// Waits until the nodes have started the clock, which must come before the first definition.
pub(super) async fn started(cluster: &Cluster) -> Result<(), CliError> {
    let client = Client::new(cluster.client.clone())?;
    while client.test_clock().now().await.is_err() {
        cluster.nodes.iter().try_for_each(check_running)?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
