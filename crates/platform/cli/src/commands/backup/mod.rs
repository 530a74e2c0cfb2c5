//! `quorate backup`: creates, verifies and restores backups. A backup file and a continuous backup are
//! both read as an archive.

mod archive;
mod create;
mod progress;

use std::path::{Path, PathBuf};

use quorate_api::status_codes::Exit;
use quorate_server::RestorePoint;

use self::create::{create, stream};
use crate::commands::node::recover::{show_cluster, time_ahead};
use crate::context::Context;
use crate::error::CliError;
use crate::options::GlobalArgs;
use crate::output::Output;
use crate::output::stderr::{note, warn};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Back up a running cluster, including every write acknowledged before this command
    Create {
        /// Where to write the backup; - for standard output [default: quorate-TIME.backup]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Replace the file if it exists
        #[arg(long)]
        overwrite: bool,
    },
    /// Reinitialize a continuous backup after its archive was lost or emptied
    Init {
        /// The backup.url of the running cluster, e.g. s3://backups/orders
        url: String,
    },
    /// Show the points in time that a backup can restore
    List {
        /// A backup file, or the backup.url of a continuous backup
        #[arg(value_name = "FILE|URL")]
        source: String,
    },
    /// Read a whole backup, verify its checksums and show a summary
    Verify {
        /// A backup file, or the backup.url of a continuous backup
        #[arg(value_name = "FILE|URL")]
        source: String,
    },
    /// Create a new cluster from a backup
    Restore {
        /// A backup file, or the backup.url of a continuous backup
        #[arg(value_name = "FILE|URL")]
        source: String,
        /// For a continuous backup: the point in time or log index to restore, e.g.
        /// 2026-01-31T08:00:00Z or 41873. UTC unless it has an offset [default: the newest]
        #[arg(long, value_name = "TIME|INDEX", value_parser = archive::parse_point)]
        to: Option<RestorePoint>,
        /// For a forked archive: the history to follow, as `backup list` shows it
        #[arg(long)]
        branch: Option<String>,
        /// Data directory for the new cluster's first node; must be empty or absent
        #[arg(long, value_name = "NEW-DIR")]
        data_dir: PathBuf,
        /// Id of the first node; with TLS, one that you have a certificate for [default: the lowest
        /// voter id in the backup]
        #[arg(long)]
        id: Option<u64>,
        /// Set log time back to this host's clock if the backup's time is ahead. Deadlines keep
        /// their dates, idempotency keys still deduplicate, and used signatures stay used
        #[arg(long)]
        reset_time: bool,
    },
}

pub(crate) async fn run(
    output: &mut Output,
    global: &GlobalArgs,
    command: BackupCommand,
) -> Result<Exit, CliError> {
    match command {
        BackupCommand::Create { file: Some(file), .. } if file.as_os_str() == "-" => {
            stream(&Context::new(global)?, global).await
        }
        BackupCommand::Create { file, overwrite } => {
            create(&mut Context::new(global)?, global, file, overwrite).await
        }
        BackupCommand::Init { url } => archive::init(&Context::new(global)?, &url).await,
        BackupCommand::List { source } => archive::list(output, &source).await,
        BackupCommand::Verify { source } => archive::verify(output, &source).await,
        BackupCommand::Restore { source, to, branch, data_dir, id, reset_time } => {
            restore(output, &source, to, branch, &data_dir, id, reset_time).await
        }
    }
}

async fn restore(
    output: &mut Output,
    source: &str,
    to: Option<RestorePoint>,
    branch: Option<String>,
    data_dir: &Path,
    id: Option<u64>,
    reset_time: bool,
) -> Result<Exit, CliError> {
    let checked = |id| {
        quorate::NodeId::checked(id)
            .ok_or_else(|| CliError::usage(format!("--id {id}: invalid node id")))
    };
    let mut options = quorate::recovery::RestoreOptions::default();
    options.node = id.map(checked).transpose()?;
    options.reset_time = reset_time;
    let restored = archive::restore(source, to, branch, data_dir, options).await?;
    match (time_ahead(&restored), reset_time) {
        (Some(ahead), true) => note(&format!(
            "log time was set back by {ahead}, to this host's clock.\n  \
             Deadlines keep their dates: a timer that started while the time was wrong fires up to that much late, and one that fired early does not fire again.\n  \
             Idempotency keys still deduplicate.\n  \
             Used signatures cannot be replayed. If new ones are refused, give their signer a new key."
        )),
        (Some(ahead), false) => warn(&format!(
            "the backup's time is {ahead} ahead of this host's clock, so timers will be wrong. If the clock is right, delete {} and restore again with --reset-time",
            data_dir.display()
        )),
        (None, true) => {
            note("the backup's time is not ahead of this host's clock; there was nothing to reset")
        }
        (None, false) => {}
    }
    show_cluster(
        output,
        &restored,
        "This is a new cluster; the old one is unaffected. Tokens revoked after the backup are valid again: check `quorate token list`.",
    )
}
