//! Restores an archive. If an object turns out to be damaged, the restore is planned again without it,
//! and so falls back on an older base.

mod download;
mod plan;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use quorate::internal::Entry;
use quorate::recovery::{BackupContents, Recovered, RestoreOptions, restore_parts};
use quorate_machine::{Command, MAX_FEATURE_LEVEL};

use self::download::Download;
use super::archive::{Catalog, timestamp};
use super::{Archive, ArchiveError, Result, blocking};

/// The number of objects that are downloaded at a time. Most segments are small.
pub(super) const CONCURRENT_READS: usize = 8;

/// The state that a restore goes back to.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RestorePoint {
    /// The newest state that the archive has.
    Latest,
    /// The state after all entries with a timestamp up to this one, in milliseconds since the Unix
    /// epoch. Those are the times that the history and the feed show.
    Time(u64),
    /// The state after the entry with this log index.
    Index(u64),
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestorePoint::Latest => f.write_str("the latest state"),
            RestorePoint::Time(time_ms) => timestamp(*time_ms).fmt(f),
            RestorePoint::Index(index) => write!(f, "index {index}"),
        }
    }
}

/// The result of [`Archive::restore`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored<C = Recovered> {
    /// The new cluster.
    pub cluster: C,
    /// The index of the last entry that it has of the old one.
    pub index: u64,
    /// The timestamp of that entry, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number of later purges that it repeats before it serves a request.
    pub purges: u64,
    /// The damage that the restore has worked around, and what it could not prove. Show these to the
    /// operator.
    pub warnings: Vec<String>,
}

impl Archive {
    /// Creates a paused cluster with one node in the directory `into`, which must be empty or absent.
    /// Instances that were purged after `point` are purged in it too. If a base is damaged, it starts
    /// from an older one.
    ///
    /// # Errors
    /// [`ArchiveError::NotCovered`] if the archive has never had `point`, or no longer keeps it.
    /// [`ArchiveError::Broken`] if damage or a fork is in the way. It never restores another moment
    /// instead, and leaves nothing in `into`.
    pub async fn restore(
        &self,
        point: RestorePoint,
        into: impl Into<PathBuf>,
        mut options: RestoreOptions,
    ) -> Result<Restored> {
        options.max_feature_level = MAX_FEATURE_LEVEL;
        let into = into.into();
        self.restore_with(point, move |contents, last, commands| {
            // The pause comes first, so that a purge fires no overdue timer.
            let commands = [&[Command::PauseCluster], commands].concat();
            restore_parts(contents, last, &commands, &into, &options)
                .map_err(|error| ArchiveError::Recovery(error.into()))
        })
        .await
    }

    /// Calls `create` with the first arguments of [`restore_parts`], again after each damaged object.
    pub(super) async fn restore_with<C: Send + 'static>(
        &self,
        point: RestorePoint,
        create: impl Fn(BackupContents<'_>, Option<&Entry>, &[Command]) -> Result<C>
        + Send
        + Sync
        + 'static,
    ) -> Result<Restored<C>> {
        let create = Arc::new(create);
        let mut catalog = Catalog::open(self).await?;
        let fork = catalog.find_fork(&mut BTreeSet::new()).await?;
        loop {
            let Some(plan) = catalog.plan(point, fork.as_ref()).await? else { continue };
            let (commands, mut warnings) = catalog.later_purges(&plan, fork.as_ref()).await?;
            warnings.extend(catalog.dispute());
            let purges = commands.len() as u64;
            let index = plan.index();
            let time_ms = plan.last.as_ref().map_or(plan.route.base.time_ms, |it| it.timestamp_ms);

            let base = plan.route.base;
            if plan.last.is_some() && plan.base.meta(base)?.level.machine < MAX_FEATURE_LEVEL {
                warnings.push(format!(
                    "an earlier release has applied the entries {} to {index}, and this one may apply them with \
                     other results; to avoid that, restore and start it with the earlier release, and then upgrade by the guide",
                    base.link.index + 1
                ));
            }

            let parts = plan.base.parts(plan.route.base);
            let log_bytes: u64 = plan.route.segments.iter().map(|it| catalog.segments[it]).sum();
            self.expect_bytes(log_bytes + parts.iter().map(|part| part.bytes).sum::<u64>());
            let objects = catalog.objects.clone();
            let create = Arc::clone(&create);
            let attempt = blocking(move || {
                let download = Download::new(&objects, &plan);
                let contents = BackupContents {
                    meta: plan.base.meta(plan.route.base)?,
                    state: &mut &*plan.base.state,
                    files: &download,
                    log: &mut download.log(),
                };
                let created = create(contents, plan.last.as_ref(), &commands);
                download.take_failure().map_or(created.map(Ok), |failure| Ok(Err(failure)))
            });
            match attempt.await? {
                Ok(cluster) => {
                    let damage = catalog.damage.iter();
                    warnings.extend(damage.map(|it| {
                        format!("{it}; the restore reached the same state from other objects")
                    }));
                    return Ok(Restored { cluster, index, time_ms, purges, warnings });
                }
                Err((name, error)) => drop(catalog.note::<()>(name, Err(error))?),
            }
        }
    }
}
