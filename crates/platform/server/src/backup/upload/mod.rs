//! Keeps the archive restorable.
//!
//! The leader uploads, because it has every committed entry. All progress is in the archive, so the
//! next leader continues from there. Two loops run side by side, because the log must not wait for
//! a large base:
//!
//! - `log` uploads the new entries, the purges and the end mark.
//! - The other takes a `base` when one is due, runs the `check` that a restore would work, and only
//!   with an intact base lets the `expiry` delete others.

mod base;
mod check;
mod expiry;
mod history;
mod log;
mod progress;
mod source;

use std::convert::Infallible;
use std::time::Duration;

use quorate_api::storage::BackupStatus;
use quorate_machine::MAX_FEATURE_LEVEL;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout};

use self::check::Evidence;
use self::progress::Progress;
pub(super) use self::progress::publish_error;
pub(super) use self::source::{Checkpoint, Present, Source};
use super::archive::Catalog;
use super::archive::names::{DISPUTED, Name};
use super::archive::objects::{Base, Objects, if_intact};
use super::{Archive, ArchiveError, Result};
use crate::config::BackupSettings;

struct Uploader<'a, S> {
    source: &'a S,
    settings: &'a BackupSettings,
    objects: Objects,
    progress: watch::Sender<Progress>,
    /// Held by the loop that changes the end mark.
    log: Mutex<()>,
    /// Until then, a base that an earlier leader has sent may still arrive.
    sole_writer_at: Instant,
    status: &'a watch::Sender<Option<BackupStatus>>,
}

/// Uploads until it is dropped. It fails if the location does not hold this cluster's archive, or if
/// it cannot begin for another reason.
pub(super) async fn lead(
    source: &impl Source,
    archive: Archive,
    settings: &BackupSettings,
    status: &watch::Sender<Option<BackupStatus>>,
) -> Result<Infallible> {
    let present = source.present().await?;
    let objects = Objects { archive, cluster: present.cluster };
    if present.knows_location {
        objects.check_owner().await?;
    } else {
        objects.claim().await?;
    }
    let inherited = status.borrow().clone().unwrap_or_default();
    let progress = watch::Sender::new(Progress::new(&inherited));
    let overlap = if present.knows_location { settings.check_interval } else { Duration::ZERO };
    let sole_writer_at = Instant::now() + overlap;
    let uploader = Uploader {
        source,
        settings,
        objects,
        progress,
        log: Mutex::default(),
        sole_writer_at,
        status,
    };
    let evidence = uploader.resume().await?;
    // The entry also gives this leader's objects a position that no copy of an earlier disk has.
    source.remember_location().await?;
    tokio::select! {
        biased;
        error = uploader.upload_log() => Err(error),
        never = uploader.maintain(evidence) => Ok(never),
    }
}

impl<S: Source> Uploader<'_, S> {
    /// Finds out where the last leader has stopped.
    async fn resume(&self) -> Result<Evidence> {
        let mut evidence = Evidence::default();
        let mut catalog = Catalog::list(&self.objects).await?;
        let history = self.check_history(&mut catalog, &mut evidence).await;
        // The node cannot tell whether this leader or the last writer is the copy.
        if matches!(history, Err(ArchiveError::Forked { .. })) && !catalog.is_disputed {
            self.objects.write_body(DISPUTED, &[]).await?;
        }
        history?;
        self.progress.send_modify(|progress| progress.stored_head.clone_from(&catalog.head));
        let chain = catalog.chain();
        let Some(end) = chain.ends().pop() else { return Ok(evidence) };
        let name = chain.route(end, |_| true).expect("a base leads to each link").base;
        let base = if_intact(self.objects.read::<Base>(&name.name()).await)?;
        // Entries of this level must not continue a chain of an earlier one, or a restore would
        // apply that chain's entries by other rules than the cluster did.
        let meta = base.as_ref().and_then(|base| base.meta(name).ok());
        let is_upgraded = meta.is_some_and(|meta| meta.level.machine < MAX_FEATURE_LEVEL);
        self.update(|progress| {
            progress.resume(&catalog, end, base.map(|it| (name, it)));
            progress.has_gap = is_upgraded;
        });
        Ok(evidence)
    }

    async fn upload_log(&self) -> ArchiveError {
        loop {
            let next = Instant::now() + self.settings.interval;
            // Without this, the upload would continue into the directory on which a share was
            // mounted.
            let result = match self.objects.check_owner().await {
                Ok(()) => self.upload_round().await,
                Err(error @ ArchiveError::Store(_)) => Err(error),
                Err(error) => return error,
            };
            self.update(|progress| progress.log_error = message(&result));
            sleep_until(next).await;
        }
    }

    async fn maintain(&self, mut evidence: Evidence) -> Infallible {
        let interval = self.settings.interval;
        let mut changes = self.progress.subscribe();
        let mut check_at = Instant::now();

        let mut pause = interval;
        loop {
            if self.needs_base() {
                let result = self.take_base(&mut evidence).await;
                self.update(|progress| progress.base_error = message(&result));
                if result.is_ok() {
                    evidence.forget_reads();
                    check_at = Instant::now();
                } else if self.progress.borrow().base.is_none() {
                    // No check can pass without a new base, and a full bucket has no space for one.
                    self.make_room(&mut evidence).await;
                }
            }
            if Instant::now() >= check_at || self.progress.borrow().is_head_foreign {
                let next = Instant::now() + self.settings.check_interval;
                if let Some(catalog) = self.check(&mut evidence).await {
                    check_at = next;
                    let newest = self.progress.borrow().base;
                    self.expire(&catalog, newest).await;
                    if !self.progress.borrow().is_failing() {
                        pause = interval;
                    }
                } else {
                    check_at = Instant::now();
                }
            }
            if self.progress.borrow().is_failing() {
                // Each attempt can cost a checkpoint and a whole base, so only the end of an outage cuts
                // the pause short.
                let is_outage = self.progress.borrow().log_error.is_some();
                let _ = timeout(pause, changes.wait_for(|it| is_outage && it.log_error.is_none()))
                    .await;
                pause = (pause * 2).min(self.settings.check_interval);
            } else if !self.needs_base() && Instant::now() < check_at {
                // The other loop reports once in each interval.
                changes.mark_unchanged();
                let _ = changes.changed().await;
            }
        }
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_modify(|progress| {
            change(progress);
            progress.publish(self.status);
        });
    }
}

fn message<T>(result: &Result<T>) -> Option<String> {
    result.as_ref().err().map(ToString::to_string)
}
