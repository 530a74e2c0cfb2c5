//! Proves that the newest moment can be restored: finds its objects the way a restore does, and reads
//! them back. The answer to damage is a full base under new names.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::{Instant, sleep};

use super::progress::{Progress, random_number};
use super::{Source, Uploader, message};
use crate::backup::archive::names::{BaseName, Name, PartName, PurgesName, SegmentName};
use crate::backup::archive::objects::{Base, FRAME_BYTES};
use crate::backup::archive::{Catalog, Link};
use crate::backup::{ArchiveError, Result};

/// Each check reads about this much again, beginning with what it has not seen for the longest time.
const REREAD_BYTES: u64 = 4 << 20;
/// What a request counts towards that, in addition to its object.
const REQUEST_BYTES: u64 = 64 << 10;

/// What the earlier checks of this leader have found.
#[derive(Default)]
pub(super) struct Evidence {
    /// The log time at which each object was last read back.
    read_at_ms: BTreeMap<String, u64>,
    /// The bases and segments that are damaged.
    unusable: BTreeSet<String>,
    /// The overlapping segments that have the same entries.
    pub(super) agreeing: BTreeSet<[SegmentName; 2]>,
    /// The ends of chains that are from this cluster's history.
    pub(super) own_ends: BTreeSet<Link>,
    has_exposed_fork: bool,
}

impl Evidence {
    /// Makes the next check read everything. This also bounds the memory.
    pub(super) fn forget_reads(&mut self) {
        self.read_at_ms.clear();
        self.agreeing.clear();
        self.own_ends.clear();
    }
}

/// The objects that a restore of the newest moment reads.
struct Needed {
    base: BaseName,
    /// Their names and sizes.
    objects: BTreeMap<String, u64>,
}

impl<S: Source> Uploader<'_, S> {
    /// Runs one check, and publishes the result. It reads for at most one `check_interval`, and the
    /// next one continues from there. Returns the catalog if all is well, and the base has been
    /// read back.
    pub(super) async fn check(&self, evidence: &mut Evidence) -> Option<Catalog> {
        self.update(|progress| progress.is_head_foreign = false);
        // All that was uploaded by now must be in the listing.
        let expected = self.progress.borrow().clone();
        expected.base?;
        let mut catalog = match Catalog::list(&self.objects).await {
            Ok(catalog) => catalog,
            Err(error) => {
                self.update(|progress| progress.check_error = Some(error.to_string()));
                return None;
            }
        };
        catalog.unusable.clone_from(&evidence.unusable);
        let result = self.check_catalog(&mut catalog, &expected, evidence).await;
        evidence.unusable.clone_from(&catalog.unusable);

        self.update(|progress| {
            progress.check_error = message(&result);
            let reachable = || catalog.chain().range_before(u64::MAX).map(|range| range.last_ms);
            match &result {
                Err(error) if error.is_damage() => {
                    tracing::warn!(%error, "the backup is damaged; taking a full base backup");
                    progress.base = None;
                    progress.head_mut().is_damaged = true;
                    progress.next_series = random_number();
                    progress.status.restorable_until_ms = reachable();
                }
                Err(ArchiveError::Unlisted(_)) => progress.status.restorable_until_ms = reachable(),
                Err(ArchiveError::Forked { .. }) => progress.status.restorable_until_ms = None,
                Ok(_) | Err(_) => {}
            }
        });
        // If the cluster stayed idle, a restore would mistake the other history for its
        // continuation.
        if matches!(result, Err(ArchiveError::Forked { .. })) && !evidence.has_exposed_fork {
            evidence.has_exposed_fork = self.source.remember_location().await.is_ok();
        }
        result.ok()?.then_some(catalog)
    }

    /// Returns whether the base has been read back.
    async fn check_catalog(
        &self,
        catalog: &mut Catalog,
        expected: &Progress,
        evidence: &mut Evidence,
    ) -> Result<bool> {
        self.check_history(catalog, evidence).await?;
        let now_ms = self.source.present().await?.complete_ms;
        let needed = self.find_needed(catalog, expected).await?;
        self.update(|progress| {
            progress.status.checked_at_ms = Some(now_ms);
            progress.check_error = None;
        });

        let mut queue = Vec::from_iter(&needed.objects);
        queue.sort_by_cached_key(|(name, _)| evidence.read_at_ms.get(*name).copied());
        let unread = queue.iter().take_while(|(name, _)| !evidence.read_at_ms.contains_key(*name));
        let unread_bytes = unread.map(|(_, bytes)| **bytes).sum();
        self.update(|progress| progress.status.unread_bytes = unread_bytes);
        let deadline = Instant::now() + self.settings.check_interval;
        let mut reread_bytes = 0;
        for (name, bytes) in queue {
            // An older base can share the object, and must not rely on a reading from before its damage.
            let was_read = evidence.read_at_ms.remove(name).is_some();
            self.read_back(catalog, needed.base, name).await?;
            evidence.read_at_ms.insert(name.clone(), now_ms);
            if was_read {
                reread_bytes += bytes + REQUEST_BYTES;
            } else {
                self.update(|progress| progress.status.unread_bytes -= bytes);
            }
            if reread_bytes >= REREAD_BYTES
                || Instant::now() >= deadline
                || self.progress.borrow().has_gap
            {
                break;
            }
        }
        self.check_purges(catalog, expected).await;
        let oldest_ms = needed
            .objects
            .keys()
            .map(|name| evidence.read_at_ms.get(name).copied())
            .min()
            .flatten();
        let mut parts = needed.objects.keys().filter(|name| name.starts_with(PartName::DIRECTORY));
        let is_base_read = parts.all(|name| evidence.read_at_ms.contains_key(name));
        self.update(|progress| {
            progress.is_base_read = is_base_read;
            progress.status.read_back_at_ms = oldest_ms.or(progress.status.read_back_at_ms);
        });
        Ok(is_base_read)
    }

    /// Reads back the newest base that is not known to be damaged, even if it does not lead to the present.
    /// `None` if there is none, or if this takes more than one `check_interval`.
    pub(super) async fn find_intact_base(
        &self,
        catalog: &mut Catalog,
        evidence: &mut Evidence,
    ) -> Result<Option<BaseName>> {
        catalog.unusable.clone_from(&evidence.unusable);
        self.check_history(catalog, evidence).await?;
        let newest = catalog.bases.keys().rfind(|it| !catalog.unusable.contains(&it.name()));
        let Some(&base) = newest else { return Ok(None) };
        let now_ms = self.source.present().await?.complete_ms;
        let deadline = Instant::now() + self.settings.check_interval;
        let read = async {
            let mut parts = self.find_parts(base).await?;
            parts.retain(|part| !evidence.read_at_ms.contains_key(&part.name()));
            for part in parts {
                if Instant::now() >= deadline {
                    return Ok(None);
                }
                self.read_back(catalog, base, &part.name()).await?;
                evidence.read_at_ms.insert(part.name(), now_ms);
            }
            Ok(Some(base))
        };
        let result = read.await;
        if result.as_ref().is_err_and(ArchiveError::is_damage) {
            evidence.unusable.insert(base.name());
        }
        result
    }

    async fn find_needed(&self, catalog: &mut Catalog, expected: &Progress) -> Result<Needed> {
        let name = expected.base.expect("there is no check without a base");
        if !catalog.bases.contains_key(&name) {
            return Err(self.explain_absence(name.name()).await);
        }
        // Right after a base, no segment is needed. But a store that hides them will hide the next too.
        if let Some(segment) = expected.last_segment.filter(|it| !catalog.segments.contains_key(it))
        {
            let error = self.explain_absence(segment.name()).await;
            if !error.is_damage() {
                return Err(error);
            }
        }
        let chain = catalog.chain();
        let end = expected.head.as_ref().expect("a base has a chain").link;
        let Some(route) = chain.route(end, |base| base.link.index >= name.link.index) else {
            let reached = chain.range_before(end.index).map_or(0, |range| range.last_index);
            return Err(catalog.damage.pop().unwrap_or_else(|| Catalog::missing_after(reached)));
        };

        let mut objects = BTreeMap::from([(route.base.name(), catalog.bases[&route.base])]);
        let parts = self.find_parts(route.base).await;
        if parts.as_ref().is_err_and(ArchiveError::is_damage) {
            catalog.unusable.insert(route.base.name());
        }
        objects.extend(parts?.iter().map(|part| (part.name(), part.bytes)));
        objects.extend(route.segments.iter().map(|it| (it.name(), catalog.segments[it])));
        objects.extend(catalog.purges.iter().map(|(it, bytes)| (it.name(), *bytes)));
        Ok(Needed { base: route.base, objects })
    }

    async fn find_parts(&self, base: BaseName) -> Result<Vec<PartName>> {
        let parts = self.objects.read::<Base>(&base.name()).await?.parts(base);
        let stored = self.objects.archive.names::<_, PartName>().await?;
        match parts.iter().find(|part| stored.get(part) != Some(&(part.bytes + FRAME_BYTES))) {
            Some(part) => Err(self.explain_absence(part.name()).await),
            None => Ok(parts),
        }
    }

    /// Finds out whether an object that was not listed as expected is lost, or only hidden.
    async fn explain_absence(&self, name: String) -> ArchiveError {
        self.objects.read_body(&name).await.err().unwrap_or(ArchiveError::Unlisted(name))
    }

    async fn read_back(&self, catalog: &mut Catalog, base: BaseName, name: &str) -> Result<()> {
        let started = Instant::now();
        let mut result = self.objects.read_body(name).await.map(drop);
        if result.is_err() {
            // The answer to damage is expensive, and the fault may have been on the way.
            result = self.objects.read_body(name).await.map(drop);
        }
        if result.as_ref().is_err_and(ArchiveError::is_damage) {
            // A base would not bring purges back. Once the object is gone, they are uploaded again.
            if let Some(purges) = PurgesName::parse(name) {
                catalog.purges.remove(&purges);
                return self.objects.archive.delete(vec![name.to_owned()]).await;
            }
            catalog.unusable.insert(SegmentName::parse(name).map_or(base.name(), Name::name));
        }
        // This leaves at least half of the link to others.
        sleep(started.elapsed()).await;
        result
    }

    /// Has the purges uploaded again from the first one that the archive has lost.
    async fn check_purges(&self, catalog: &Catalog, expected: &Progress) {
        let end = catalog.end_of_purges(catalog.bases.keys().next().map_or(0, |base| base.purges));
        if expected.head.as_ref().is_some_and(|head| end < head.purges) {
            tracing::warn!(first = end, "the backup has lost purges; uploading them again");
            let _log = self.log.lock().await;
            self.update(|progress| progress.head_mut().purges = end);
        }
    }
}
