//! What the two loops of the upload share, and the status that follows from it.

use quorate_api::storage::BackupStatus;
use tokio::sync::watch;

use super::Present;
use crate::backup::ArchiveError;
use crate::backup::archive::names::{BaseName, NUMBER_LIMIT, Name, PartName, SegmentName};
use crate::backup::archive::objects::{Base, Head};
use crate::backup::archive::{Catalog, Link};

const EXPIRY_PREFIX: &str = "expired objects remain: ";

#[derive(Clone, Default)]
pub(super) struct Progress {
    /// What the end mark should say. `None` until there is a chain.
    pub(super) head: Option<Head>,
    /// The log time up to which the chain has all entries.
    pub(super) complete_ms: u64,
    /// Whether the node cannot supply the entry that would continue the chain.
    pub(super) has_gap: bool,
    /// The last segment that this leader has written.
    pub(super) last_segment: Option<SegmentName>,
    /// The last end mark that this leader has written or read.
    pub(super) stored_head: Option<Head>,
    /// Whether another writer has changed it since the last check.
    pub(super) is_head_foreign: bool,
    /// The cluster at the last upload of the log.
    pub(super) present: Option<Present>,

    /// The newest base, unless it is known not to lead to the end of the chain.
    pub(super) base: Option<BaseName>,
    /// The size of its files, and that of the entries after it, in bytes.
    pub(super) base_bytes: u64,
    pub(super) log_bytes: u64,
    /// Whether its files have been read back.
    pub(super) is_base_read: bool,
    /// The last compaction that it reflects.
    pub(super) compacted_index: u64,
    /// Whether a base of another series leads to the end of the chain too. Without one, a single
    /// damaged file would make a restore impossible.
    pub(super) has_fallback: bool,
    /// The series of the next base. Two series alternate, so that no object is needed by both of
    /// the two newest bases.
    pub(super) next_series: u64,
    /// The parts of the last attempt at a base, with which the next attempt can continue.
    pub(super) attempted_parts: Vec<PartName>,

    pub(super) log_error: Option<String>,
    pub(super) base_error: Option<String>,
    pub(super) check_error: Option<String>,
    pub(super) expiry_error: Option<String>,
    /// Has the fields that do not follow from the others.
    pub(super) status: BackupStatus,
}

impl Progress {
    /// The last leader's checks and expiry count until this one has made its own.
    pub(super) fn new(inherited: &BackupStatus) -> Progress {
        let &BackupStatus { checked_at_ms, read_back_at_ms, .. } = inherited;
        let status = BackupStatus { checked_at_ms, read_back_at_ms, ..BackupStatus::default() };
        let expiry_error = inherited
            .error
            .as_ref()
            .and_then(|it| it.split_once(EXPIRY_PREFIX))
            .map(|(_, error)| error.to_owned());
        Progress { next_series: random_number(), expiry_error, status, ..Progress::default() }
    }

    /// Continues the chain at `end`. `base` leads there.
    pub(super) fn resume(&mut self, catalog: &Catalog, end: Link, base: Option<(BaseName, Base)>) {
        let first_purge = catalog.bases.keys().next().map_or(0, |base| base.purges);
        let head = catalog.head.clone().unwrap_or_default();
        let is_damaged = head.is_damaged;
        let first_index = head.first_index.or(catalog.bases.keys().next().map(|it| it.link.index));
        let purges = catalog.end_of_purges(first_purge);
        self.head = Some(Head { link: end, first_index, purges, ..head });
        let chain = catalog.chain();
        self.complete_ms = chain.range(end).last_ms;
        if is_damaged {
            self.check_error = Some("the last leader has found damage in the archive".to_owned());
        } else if let Some((base, contents)) = base {
            self.base = Some(base);
            self.compacted_index = contents.compacted_index;
            self.base_bytes = contents.bytes();
            let later = catalog.segments.iter().filter(|(it, _)| it.to.index > base.link.index);
            self.log_bytes = later.map(|(_, bytes)| bytes).sum();
            // The end mark is written after the base, so it may still describe an earlier one.
            let head = catalog.head.as_ref().filter(|it| it.newest_base == Some(base.name()));
            let series = head.and_then(|it| it.fallback_series);
            let previous = catalog.bases.keys().rfind(|it| Some(it.series) == series);
            self.next_series = previous.map_or(self.next_series, |it| it.series);
            self.has_fallback = previous
                .is_some_and(|other| chain.route(end, |it| it.link == other.link).is_some());
        }
    }

    /// The end of the chain, if it can be continued.
    pub(super) fn end(&self) -> Option<Link> {
        self.head.as_ref().filter(|_| !self.has_gap).map(|head| head.link)
    }

    pub(super) fn head_mut(&mut self) -> &mut Head {
        self.head.as_mut().expect("there is a chain")
    }

    pub(super) fn is_failing(&self) -> bool {
        self.base_error.is_some() || self.check_error.is_some()
    }

    pub(super) fn publish(&mut self, sender: &watch::Sender<Option<BackupStatus>>) {
        let status = &mut self.status;
        if self.base.is_some() && self.check_error.is_none() {
            status.restorable_until_ms = Some(self.complete_ms);
        }
        status.archived_index = self.head.as_ref().map(|head| head.link.index);
        status.has_gap = self.has_gap || status.has_gap && self.base.is_none();
        let expiry = self.expiry_error.as_ref().map(|it| format!("{EXPIRY_PREFIX}{it}"));
        // Damage must not hide the reason why it is not repaired.
        let upload = self.log_error.as_deref().or(self.base_error.as_deref());
        let errors = [self.check_error.as_deref(), upload, expiry.as_deref()];
        let errors: Vec<_> = errors.into_iter().flatten().collect();
        status.error = (!errors.is_empty()).then(|| errors.join("; "));
        publish(sender, status.clone());
    }
}

/// A series, or the start of a chain.
pub(super) fn random_number() -> u64 {
    fastrand::u64(..NUMBER_LIMIT)
}

/// Reports why the upload has ended, or cannot begin.
pub(in crate::backup) fn publish_error(
    sender: &watch::Sender<Option<BackupStatus>>,
    error: &ArchiveError,
) {
    let mut status = sender.borrow().clone().unwrap_or_default();
    status.error = Some(error.to_string());
    if !matches!(error, ArchiveError::Store(_) | ArchiveError::Node(_)) {
        status.restorable_until_ms = None;
    }
    publish(sender, status);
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
