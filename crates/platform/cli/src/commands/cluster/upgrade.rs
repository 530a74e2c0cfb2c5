//! `quorate cluster quiesce` and `quorate cluster upgrade`.

use quorate_api::cluster::BeginUpgrade;
use quorate_api::status_codes::Exit;

use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::{note, warn};

pub(super) async fn quiesce(context: &mut Context) -> Result<Exit, CliError> {
    let quiesced = context.client.quiesce_cluster().await.map_err(CliError::from_write)?;
    if context.output.is_table() {
        context.output.line(&format!("quiesced the cluster at index {}", quiesced.index))?;
    } else {
        context.output.value(&quiesced)?;
    }
    for node in &quiesced.missing {
        warn(&format!("node {node} is down or has a full disk, so it may lack the checkpoint"));
    }
    note("stop all nodes and start them with the new release, or run `quorate cluster resume`");
    Ok(Exit::Ok)
}

pub(super) async fn begin(context: &mut Context, request: &BeginUpgrade) -> Result<Exit, CliError> {
    let begun = context.client.begin_upgrade(request).await.map_err(CliError::from_write)?;
    if !context.output.is_table() {
        context.output.value(&begun)?;
    } else if begun.was_waiting {
        context.output.line("the upgrade has begun")?;
    } else {
        context.output.line("the node is upgraded already")?;
    }
    Ok(Exit::Ok)
}
