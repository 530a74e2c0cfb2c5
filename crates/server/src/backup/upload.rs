//! Keeps the archive up to date.
//!
//! The leader uploads, because it has every committed entry. All progress is in the archive, so the
//! next leader goes on from there. The other nodes only keep the entries that it will need.

use std::convert::Infallible;
use std::time::Duration;

use quorate::{Entry, Node, NodeStatus, SkippedEntry};
use quorate_api::storage::BackupStatus;
use quorate_machine::{Registry, View};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::format::{BaseName, Gap, HEAD, Head, Name, Objects, PurgesName};
use super::{Archive, ArchiveError, Result, base, blocking};
use crate::config::BackupSettings;
use crate::service::{Service, published_backup};

/// About how much of the log goes into one object.
const SEGMENT_BYTES: usize = 8 << 20;
const MAX_PURGES_PER_OBJECT: usize = 10_000;
/// How long a follower waits for the status of the other members.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// What the uploads of the log and of bases share while this node leads.
pub(super) struct Uploader<'a> {
    pub(super) node: &'a Node<Registry>,
    pub(super) settings: &'a BackupSettings,
    pub(super) objects: Objects,
    pub(super) progress: watch::Sender<Progress>,
    skipped: &'a [SkippedEntry],
    status: &'a watch::Sender<Option<BackupStatus>>,
}

pub(super) struct Progress {
    /// The head as it was last written.
    pub(super) head: Head,
    /// The complete bases, in ascending order.
    pub(super) bases: Vec<BaseName>,
    /// Why the last upload of the log, and that of a base, has failed.
    log_error: Option<String>,
    pub(super) base_error: Option<String>,
}

impl Progress {
    /// Whether the newest entries can be restored: some base comes after the last gap.
    pub(super) fn has_base(&self) -> bool {
        self.bases.last().is_some_and(|base| base.index >= self.head.continuous_from)
    }

    fn status(&self) -> BackupStatus {
        let gap = self.head.gaps.last().filter(|_| !self.has_base());
        let before_gap = gap.filter(|_| !self.bases.is_empty()).map(|gap| gap.complete_ms);
        BackupStatus {
            restorable_until_ms: self.has_base().then_some(self.head.complete_ms).or(before_gap),
            archived_index: Some(self.head.index),
            has_gap: gap.is_some(),
            nodes_without_url: Vec::new(),
            error: self.log_error.clone().or_else(|| self.base_error.clone()),
        }
    }
}

/// Runs on every node that has a `backup.url`.
pub(crate) async fn run(
    service: Service,
    url: String,
    settings: BackupSettings,
    skipped: Vec<SkippedEntry>,
) {
    let node = &service.node;
    let status = &service.backup;
    loop {
        let change = if let Some(term) = node.inspect(|it| it.is_leader().then_some(it.term)) {
            tokio::select! {
                Err(error) = lead(&service, &url, &settings, &skipped) => {
                    let last = status.borrow().clone().unwrap_or_default();
                    publish(status, BackupStatus { error: Some(error.to_string()), ..last });
                    sleep(settings.interval).await;
                    None
                }
                change = node.wait(|it| !it.is_leader() || it.term != term) => Some(change),
            }
        } else {
            follow(&service).await;
            timeout(settings.interval, node.wait(NodeStatus::is_leader)).await.ok()
        };
        if let Some(Err(_stopped)) = change {
            return;
        }
    }
}

/// Copies the status of the backup from the leader, and keeps the entries that are not uploaded.
async fn follow(service: &Service) {
    let members = service.node.cluster_status(STATUS_TIMEOUT).await;
    let mut statuses = members.iter().filter_map(|member| member.status.as_ref().ok());
    let Some(leader) = statuses.find(|status| status.is_leader()) else { return };
    let status = published_backup(leader).unwrap_or_else(|| BackupStatus {
        error: Some(format!("the leader, node {}, has no backup.url", leader.node.get())),
        ..service.backup.borrow().clone().unwrap_or_default()
    });
    if let Some(index) = status.archived_index {
        service.node.retain_log(Some(index)).await;
    }
    service.backup.send_replace(Some(status));
}

fn publish(status: &watch::Sender<Option<BackupStatus>>, new: BackupStatus) {
    let was_failing = status.borrow().as_ref().is_some_and(|old| old.error.is_some());
    match &new.error {
        Some(error) if !was_failing => tracing::warn!(error, "the backup fails, will retry"),
        None if was_failing => tracing::info!("the backup works again"),
        Some(_) | None => {}
    }
    status.send_replace(Some(new));
}

/// Uploads until it is dropped. It fails only if it cannot begin.
async fn lead(
    service: &Service,
    url: &str,
    settings: &BackupSettings,
    skipped: &[SkippedEntry],
) -> Result<Infallible> {
    let node = &service.node;
    let archive = Archive::create(url)?;
    let found = archive.read_head().await?;
    let bases: Vec<BaseName> = archive.names().await?;
    // This comes after reading the head, so that it is at least as new.
    let now = current_head(node).await?;
    let cluster = node.cluster_id().expect("a node that has served a read has a cluster");
    let objects = Objects { archive, cluster };
    let head = if let Some((owner, head)) = found {
        objects.check_cluster(HEAD, owner)?;
        check_history(node, &head, now.index).await?;
        head
    } else {
        if let Some(base) = bases.last() {
            // The head is lost, but the archive must still be this cluster's.
            objects.read::<super::format::Base>(&base.name()).await?;
        }
        objects.write(HEAD, &now).await?;
        now
    };
    let progress = watch::Sender::new(Progress { head, bases, log_error: None, base_error: None });
    let uploader = Uploader { node, settings, objects, progress, skipped, status: &service.backup };
    let (never, _) = tokio::join!(uploader.upload_log(), base::upload_bases(&uploader));
    Ok(never)
}

/// Returns the head of an archive that begins now.
async fn current_head(node: &Node<Registry>) -> Result<Head> {
    let purges = node.read(|registry| registry.purge_count()).await.map_err(ArchiveError::node)?;
    let read = node.read_stale(|_| ()).await.map_err(ArchiveError::node)?;
    Ok(Head {
        index: read.applied.index.0,
        term: read.applied.term.0,
        timestamp_ms: read.timestamp_ms,
        complete_ms: read.timestamp_ms.saturating_sub(1),
        purges,
        continuous_from: read.applied.index.0,
        gaps: Vec::new(),
    })
}

/// Checks that this cluster's log continues the archive. It does not if all nodes were started
/// from old copies of their disks.
async fn check_history(node: &Node<Registry>, head: &Head, applied: u64) -> Result<()> {
    let entries = node.read_log(head.index, 1).await.map_err(ArchiveError::node)?;
    let differs = entries.unwrap_or_default().first().is_some_and(|entry| {
        (entry.id.term.0, entry.timestamp_ms) != (head.term, head.timestamp_ms)
    });
    if differs || head.index > applied {
        Err(ArchiveError::OtherHistory(head.index))
    } else {
        Ok(())
    }
}

impl Uploader<'_> {
    pub(super) fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_modify(change);
        publish(self.status, self.progress.borrow().status());
    }

    async fn upload_log(&self) -> Infallible {
        loop {
            let next = Instant::now() + self.settings.interval;
            let error = self.upload_round().await.err().map(|error| error.to_string());
            self.update(|progress| progress.log_error = error);
            sleep_until(next).await;
        }
    }

    /// Uploads all that has happened so far.
    async fn upload_round(&self) -> Result<()> {
        // The read also confirms that this node still leads.
        let read = self.node.read_with_time(|registry, now_ms| (registry.view(), now_ms));
        let (view, now_ms) = read.await.map_err(ArchiveError::node)?;
        // Entries that are not committed yet can have an earlier timestamp than the read.
        let last_index = self.node.inspect(|status| status.last_index);
        let mut head = self.progress.borrow().head.clone();
        self.upload_purges(view, &mut head).await?;

        let applied = self.node.wait(|status| status.applied_index >= last_index);
        applied.await.map_err(ArchiveError::node)?;
        while head.index < last_index {
            self.upload_segment(&mut head, last_index).await?;
            if head.index < last_index {
                self.write_head(&head).await?;
            }
        }
        head.complete_ms = head.complete_ms.max(now_ms.saturating_sub(1));
        let oldest = self.progress.borrow().bases.first().map_or(0, |base| base.index);
        head.gaps.retain(|gap| gap.through > oldest);
        self.write_head(&head).await
    }

    async fn write_head(&self, head: &Head) -> Result<()> {
        self.objects.write(HEAD, head).await?;
        self.update(|progress| {
            progress.head = head.clone();
            progress.log_error = None;
        });
        self.node.retain_log(Some(head.index)).await;
        Ok(())
    }

    /// Leaves out all entries so far. What follows can be restored once there is a new base.
    async fn leave_gap(&self, head: &mut Head, cause: &str) -> Result<()> {
        let now = current_head(self.node).await?;
        let gap = Gap { after: head.index, complete_ms: head.complete_ms, through: now.index };
        tracing::warn!(
            after = gap.after,
            through = gap.through,
            "the backup has a gap, because {cause}; taking a new base"
        );
        head.gaps.push(gap);
        *head = Head { gaps: std::mem::take(&mut head.gaps), purges: head.purges, ..now };
        Ok(())
    }

    /// Uploads the next entries up to the index `applied`, or records a gap.
    async fn upload_segment(&self, head: &mut Head, applied: u64) -> Result<()> {
        let read = self.node.read_log(head.index + 1, SEGMENT_BYTES).await;
        let Some(mut entries) = read.map_err(ArchiveError::node)? else {
            return self.leave_gap(head, "the log had to be removed before it was uploaded").await;
        };
        // A restore would apply a skipped entry like any other, and get another history (ADR 92).
        // An entry that is not applied yet may still panic, and then be skipped.
        entries.retain(|entry| entry.id.index.0 <= applied);
        let is_skipped = |entry: &Entry| self.skipped.iter().any(|it| it.entry() == entry.id);
        match entries.iter().position(is_skipped) {
            Some(0) => return self.leave_gap(head, "node.skip names an entry").await,
            Some(place) => entries.truncate(place),
            None => {}
        }
        let last = entries.last().ok_or_else(|| ArchiveError::node("the log has ended early"))?;
        let id = last.id;
        let timestamp_ms = last.timestamp_ms;
        self.objects.write_segment(entries).await?;
        head.index = id.index.0;
        head.term = id.term.0;
        head.timestamp_ms = timestamp_ms;
        head.complete_ms = head.complete_ms.max(timestamp_ms.saturating_sub(1));
        Ok(())
    }

    async fn upload_purges(&self, view: View, head: &mut Head) -> Result<()> {
        while head.purges < view.purge_count() {
            let first = head.purges;
            let reader = view.clone();
            let read =
                move || reader.purges(first, MAX_PURGES_PER_OBJECT).map_err(ArchiveError::node);
            let purges = blocking(read).await?;
            // After an outage of more than a week, the oldest ones are no longer listed.
            let end = purges.last().map_or(view.purge_count(), |purge| purge.number + 1);
            self.objects.write(&PurgesName { first, end }.name(), &purges).await?;
            head.purges = end;
        }
        Ok(())
    }
}
