//! `quorate storage`: the storage quota, the retention of the feed, and the maintenance of the
//! nodes' files.

mod maintenance;

use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_api::status_codes::Exit;
use quorate_api::storage::{StorageChange, StorageUsage};

use crate::context::Context;
use crate::error::CliError;
use crate::options::{GlobalArgs, duration};
use crate::output::stderr::{note, warn};
use crate::output::{Output, pluralize};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum StorageCommand {
    /// Show how much the cluster stores, and its limits
    Show,
    /// Change the limits, for the whole cluster
    #[command(group = clap::ArgGroup::new("setting").required(true).multiple(true))]
    Set {
        /// Reject new instances, definitions and appends above this size, e.g. 500GiB
        #[arg(long, value_name = "SIZE", group = "setting")]
        quota: Option<ByteSize>,
        /// Keep events in the feed for this long, e.g. 30d
        #[arg(long, value_name = "DURATION", value_parser = duration, group = "setting")]
        feed_max_age: Option<Duration>,
        /// Keep at most this much in the feed, e.g. 10GiB
        #[arg(long, value_name = "SIZE", group = "setting")]
        feed_max_size: Option<ByteSize>,
    },
    /// Read all files of every node, and compare their states. The nodes repair any damage
    Verify {
        /// Instead, check the data directory of a stopped node, without changing it
        #[arg(value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Remove deleted and purged data from the files of every node, and wait until that is done
    Compact,
}

pub(crate) async fn run(
    output: &mut Output,
    global: &GlobalArgs,
    command: StorageCommand,
) -> Result<Exit, CliError> {
    let context = || Context::new(global);
    match command {
        StorageCommand::Verify { data_dir: Some(directory) } => {
            maintenance::verify_directory(output, &directory)
        }
        StorageCommand::Verify { data_dir: None } => maintenance::verify(&mut context()?).await,
        StorageCommand::Compact => maintenance::compact(&mut context()?).await,
        StorageCommand::Show => {
            let context = &mut context()?;
            let usage = context.client.storage().await?;
            print(context, &usage)
        }
        StorageCommand::Set { quota, feed_max_age, feed_max_size } => {
            let context = &mut context()?;
            let change = StorageChange {
                quota_bytes: quota.map(|size| size.as_u64()),
                feed_max_age_ms: feed_max_age
                    .map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
                feed_max_bytes: feed_max_size.map(|size| size.as_u64()),
            };
            let usage = context.client.set_storage(&change).await.map_err(CliError::from_write)?;
            if quota.is_some() && usage.used_bytes >= usage.settings.quota_bytes {
                warn(
                    "the cluster already stores more than this quota, and rejects new instances and appends",
                );
            }
            print(context, &usage).map_err(CliError::after_applied)
        }
    }
}

fn print(context: &mut Context, usage: &StorageUsage) -> Result<Exit, CliError> {
    if !context.output.is_table() {
        context.output.value(usage)?;
        return Ok(Exit::Ok);
    }
    let StorageUsage { settings, used_bytes, feed_bytes, .. } = *usage;
    let row = |name: &str, bytes, max_bytes, max_age: String| {
        vec![name.to_owned(), ByteSize(bytes).to_string(), ByteSize(max_bytes).to_string(), max_age]
    };
    let max_age = humantime::format_duration(Duration::from_millis(settings.feed_max_age_ms));
    let rows = vec![
        row("instances", used_bytes, settings.quota_bytes, String::new()),
        row("feed", feed_bytes, settings.feed_max_bytes, max_age.to_string()),
    ];
    context.output.table(&["DATA", "USED", "LIMIT", "MAX AGE"], rows)?;
    if usage.watermark_reached {
        warn(
            "the disks are almost full, so the cluster rejects new instances and appends; see `quorate doctor`",
        );
    }
    if usage.pending_purges > 0 {
        let instances = pluralize(usage.pending_purges, "purged instance", "purged instances");
        note(&format!("the data of {instances} stays in the files until the next compaction"));
    }
    Ok(Exit::Ok)
}
