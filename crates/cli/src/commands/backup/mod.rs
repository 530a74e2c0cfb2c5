//! `quorate backup`: creates, verifies and restores backups. A backup is either one file, which
//! is always streamed, or the archive of a continuous backup.

mod archive;

use std::fs::{File, Metadata};
use std::io;
use std::io::{IsTerminal, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use indicatif::{ProgressBar, ProgressStyle};
use quorate::recovery::RecoveryError;
use quorate::{Files, Level, read_verified};
use quorate_api::status_codes::Exit;
use quorate_machine::{Command, MAX_FEATURE_LEVEL, StorageChange, snapshot_totals};
use quorate_server::RestorePoint;
use quorate_wal::{LogError, RealDisk, SnapshotFile};
use serde::Serialize;

use crate::commands::node::recover::{show_cluster, time_ahead};
use crate::context::Context;
use crate::error::CliError;
use crate::options::GlobalArgs;
use crate::output::stderr::{note, set_bar, warn};
use crate::output::{Output, entry, number, timestamp};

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
    /// Start a continuous backup anew, after its archive was lost or emptied
    Init {
        /// The backup.url of the running cluster, e.g. s3://backups/orders
        url: String,
    },
    /// Show which moments a continuous backup can restore
    List {
        /// Its backup.url, e.g. s3://backups/orders
        url: String,
    },
    /// Read a whole backup, verify its checksums and show a summary
    Verify {
        /// A backup file, or the backup.url of a continuous backup
        #[arg(value_name = "FILE|URL")]
        file: PathBuf,
    },
    /// Create a new cluster from a backup
    Restore {
        /// A backup file, or the backup.url of a continuous backup
        #[arg(value_name = "FILE|URL")]
        file: PathBuf,
        /// For a continuous backup: the last moment or log index to restore, e.g.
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
        BackupCommand::List { url } => archive::list(output, &url).await,
        BackupCommand::Verify { file } => match archive::url_of(&file) {
            Some(url) => archive::verify(output, url).await,
            None => verify(output, &file),
        },
        BackupCommand::Restore { file, to, branch, data_dir, id, reset_time } => {
            restore(output, &file, to, branch, &data_dir, id, reset_time).await
        }
    }
}

/// The summary of a backup file that `backup create` and `backup verify` print.
#[derive(Serialize)]
struct BackupSummary {
    file: String,
    bytes: u64,
    cluster: String,
    members: Vec<u64>,
    term: u64,
    index: u64,
    time_ms: u64,
    feature_level: u16,
    definitions: Option<u64>,
    instances: Option<u64>,
}

/// Downloads to `FILE.quorate-part`, verifies it, and only then renames it.
async fn create(
    context: &mut Context,
    global: &GlobalArgs,
    file: Option<PathBuf>,
    overwrite: bool,
) -> Result<Exit, CliError> {
    let timeout = global.timeout(DEFAULT_TIMEOUT)?;
    let path = file.unwrap_or_else(default_name);
    let check_name = || match path.exists() && !overwrite {
        true => Err(CliError::new(Exit::Error, format!("{} already exists", path.display()))
            .hint("choose another file, or pass --overwrite")),
        false => Ok(()),
    };
    check_name()?;
    let mut partial = path.clone().into_os_string();
    // A plain `.part` may be the download of another program.
    partial.push(".quorate-part");
    let partial = PathBuf::from(partial);
    let locked = lock(&partial)?;
    let downloaded = download(context, &mut &locked, &partial, timeout).await;
    let saved = downloaded.and_then(|()| {
        locked.sync_all().map_err(|error| CliError::file(&partial, "write", &error))?;
        // The backup is valid even if the cluster is newer than this binary.
        let summary = read(&partial, Level::MAX)?;
        check_name()?;
        std::fs::rename(&partial, &path).map_err(|error| CliError::file(&path, "write", &error))?;
        Ok(summary)
    });
    let mut summary = saved.inspect_err(|_| {
        // A leftover file is harmless: the next backup overwrites it.
        let _ = std::fs::remove_file(&partial);
    })?;
    let directory = path
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(|error| CliError::file(directory, "sync", &error))?;
    summary.file = path.display().to_string();
    show(&mut context.output, &summary)
}

/// Writes a backup to standard output. It cannot be read back, so the node's checks have to do.
async fn stream(context: &Context, global: &GlobalArgs) -> Result<Exit, CliError> {
    let mut stdout = io::stdout();
    if stdout.is_terminal() {
        let error = CliError::usage("a backup is binary, and is not written to a terminal");
        return Err(error.hint("redirect the output, or name a file with --file"));
    }
    let timeout = global.timeout(DEFAULT_TIMEOUT)?;
    download(context, &mut stdout, Path::new("standard output"), timeout).await?;
    Ok(Exit::Ok)
}

fn verify(output: &mut Output, path: &Path) -> Result<Exit, CliError> {
    show(output, &read(path, Level::supported_with(MAX_FEATURE_LEVEL))?)
}

async fn restore(
    output: &mut Output,
    path: &Path,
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
    options.max_feature_level = MAX_FEATURE_LEVEL;
    options.reset_time = reset_time;
    let restored = match (archive::url_of(path), to) {
        (Some(url), _) => archive::restore(url, to, branch, data_dir, options).await?,
        (None, _) if branch.is_some() => {
            return Err(CliError::usage("--branch needs a continuous backup"));
        }
        (None, Some(_)) => {
            let error = CliError::usage("--to needs a continuous backup; a file holds one moment");
            return Err(error.hint("pass the backup.url of the cluster, or omit --to"));
        }
        (None, None) => {
            // The machines learn of a reset from the first command, so this one changes nothing. Without it,
            // their pending work would wait for the wrong time.
            let first = reset_time.then(|| Command::Configure(StorageChange::default()));
            quorate::recovery::restore_with(path, first.as_slice(), data_dir, &options)
                .map_err(|error| not_restored(&error))?
        }
    };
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

fn not_restored(error: &RecoveryError) -> CliError {
    if let RecoveryError::Backup(error) = error {
        return unusable(error);
    }
    CliError::new(Exit::Error, error.to_string())
}

/// Opens and locks the partial file of a download, so that no other process writes it at the same
/// time.
fn lock(path: &Path) -> Result<File, CliError> {
    let identity = |file: Metadata| Some((file.dev(), file.ino()));
    let open = || {
        let mut options = File::options();
        let file = options.create(true).truncate(false).write(true).mode(0o600).open(path)?;
        file.try_lock()?;
        // Check that `path` still names the locked file: another download may have renamed it
        // between `open` and `try_lock`.
        if identity(file.metadata()?) != std::fs::metadata(path).ok().and_then(identity) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        file.set_len(0)?;
        Ok(file)
    };
    open().map_err(|error: io::Error| {
        if error.kind() != io::ErrorKind::WouldBlock {
            return CliError::file(path, "write", &error);
        }
        CliError::new(Exit::Error, format!("another process is writing {}", path.display()))
            .hint("wait for it to finish, or choose another file")
    })
}

/// Downloads a backup into `file`.
async fn download(
    context: &Context,
    file: &mut impl Write,
    path: &Path,
    timeout: Duration,
) -> Result<(), CliError> {
    let failed = |error| CliError::file(path, "write", &error);
    let mut opening = std::pin::pin!(context.client.backup(timeout));
    let mut backup = tokio::select! {
        opened = &mut opening => opened?,
        () = tokio::time::sleep(REPORT_INTERVAL) => {
            note("no data received yet; the node may still be writing a checkpoint");
            opening.await?
        }
    };
    let mut progress = ByteProgress::new("receiving", backup.bytes_left());
    while let Some(bytes) = backup.next().await? {
        file.write_all(&bytes).map_err(failed)?;
        progress.add(bytes.len());
    }
    file.flush().map_err(failed)
}

/// Reads and checks a whole backup.
fn read(path: &Path, max_level: Level) -> Result<BackupSummary, CliError> {
    let open = || {
        let (disk, name) = RealDisk::directory_of(path)?;
        SnapshotFile::open_backup(&disk, &name, max_level)
    };
    let file = open().map_err(|error| unusable(&error))?;
    let meta = file.meta().clone();
    let cluster = file.cluster();
    let bytes = file.name().bytes;
    let mut end =
        TailBuffer { last: Vec::new(), progress: ByteProgress::new("checking", Some(bytes)) };
    let failed = |error: io::Error| match error.downcast::<LogError>() {
        Ok(damage) => unusable(&damage),
        Err(error) => CliError::file(path, "read", &error),
    };
    io::copy(&mut file.reader(), &mut end).map_err(failed)?;
    for attachment in 0..file.list().len() {
        let count = |_, piece: &[u8]| {
            end.progress.add(piece.len());
            Ok(())
        };
        read_verified(&file, attachment, count).map_err(failed)?;
    }
    let totals = snapshot_totals(&end.last);
    Ok(BackupSummary {
        file: path.display().to_string(),
        bytes,
        cluster: cluster.to_string(),
        members: meta.membership.voters.iter().map(|node| node.get()).collect(),
        term: meta.last.term.0,
        index: meta.last.index.0,
        time_ms: meta.timestamp_ms,
        feature_level: meta.level.machine,
        definitions: totals.map(|(definitions, _)| definitions),
        instances: totals.map(|(_, instances)| instances),
    })
}

fn unusable(error: &LogError) -> CliError {
    let failure = CliError::new(Exit::Error, error.to_string());
    if matches!(error, LogError::NewerFormat { .. } | LogError::LevelTooNew(_)) {
        return failure.hint("this backup requires a newer version of Quorate");
    }
    if matches!(error, LogError::Corrupt { .. }) {
        return failure.hint("use another backup, or copy this one again from its source");
    }
    failure
}

fn show(output: &mut Output, summary: &BackupSummary) -> Result<Exit, CliError> {
    if !output.is_table() {
        output.value(summary)?;
        return Ok(Exit::Ok);
    }
    let BackupSummary {
        file, bytes, cluster, members, term, index, time_ms, feature_level, ..
    } = summary;
    let members = members.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let total = |total: Option<u64>| total.map_or("unknown".to_owned(), number);
    let rows = [
        ("backup", file.clone()),
        ("bytes", number(*bytes)),
        ("cluster", cluster.clone()),
        ("voters", members),
        ("last entry", entry(*term, *index)),
        ("time", timestamp(*time_ms)),
        ("feature level", feature_level.to_string()),
        ("definitions", total(summary.definitions)),
        ("instances", total(summary.instances)),
    ];
    output.table(
        &["FIELD", "VALUE"],
        rows.map(|(field, value)| vec![field.to_owned(), value]).into(),
    )?;
    Ok(Exit::Ok)
}

/// Keeps the last bytes of a snapshot, which hold the numbers of definitions and instances.
struct TailBuffer {
    last: Vec<u8>,
    progress: ByteProgress,
}

impl Write for TailBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.last.extend_from_slice(&bytes[bytes.len().saturating_sub(TAIL_BYTES)..]);
        self.last.drain(..self.last.len().saturating_sub(TAIL_BYTES));
        self.progress.add(bytes.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The progress on stderr: a bar on a terminal, otherwise a line every few seconds.
struct ByteProgress {
    action: &'static str,
    bar: Option<ProgressBar>,
    bytes: u64,
    total: Option<u64>,
    reported_at: Instant,
}

impl ByteProgress {
    fn new(action: &'static str, total: Option<u64>) -> ByteProgress {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(total.unwrap_or_default());
            let style = ProgressStyle::with_template(
                "{msg:9}  {bar:40} {bytes:>12} of {total_bytes}  {eta} left",
            );
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
            bar.set_message(action);
            bar
        });
        set_bar(bar.as_ref());
        ByteProgress { action, bar, bytes: 0, total, reported_at: Instant::now() }
    }

    fn add(&mut self, bytes: usize) {
        self.set(self.bytes + bytes as u64, self.total);
    }

    fn set(&mut self, bytes: u64, total: Option<u64>) {
        self.bytes = bytes;
        self.total = total;
        if let Some(bar) = &self.bar {
            bar.set_length(total.unwrap_or_default());
            bar.set_position(self.bytes);
        } else if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            let total = self.total.map_or(String::new(), |total| format!(" of {}", number(total)));
            note(&format!("{}: {}{total} bytes", self.action, number(self.bytes)));
        }
    }
}

impl Drop for ByteProgress {
    fn drop(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
            set_bar(None);
        }
    }
}

/// A name with the current time, minus the colons that some file systems refuse.
fn default_name() -> PathBuf {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    PathBuf::from(format!("quorate-{}.backup", now.replace(':', "")))
}

/// The default idle timeout of a download. It is long, because a node takes a checkpoint
/// before it sends the first byte.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);
/// How often progress is printed when stderr is not a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Enough for the last record of a snapshot.
const TAIL_BYTES: usize = 64;
