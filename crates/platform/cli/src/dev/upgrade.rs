//! Takes over the data of an earlier release without asking, even if its nodes were killed.

use quorate_api::cluster::BeginUpgrade;

use super::{Cluster, DevArgs, POLL_INTERVAL, check_running, operator_client};
use crate::error::CliError;
use crate::output::stderr::note;

/// Returns once node 1 does not wait for an upgrade.
pub(super) async fn begin(args: &DevArgs, cluster: &Cluster) -> Result<(), CliError> {
    let client = operator_client(args, cluster)?;
    let request = BeginUpgrade { replay: true, ..BeginUpgrade::default() };
    loop {
        if let Ok(begun) = client.begin_upgrade(&request).await {
            if begun.was_waiting {
                note(
                    "upgraded the data of an earlier release; results after its last checkpoint may differ",
                );
            }
            return Ok(());
        }
        cluster.nodes.iter().try_for_each(check_running)?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
