//! Reads a whole archive back.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use quorate::status::Level;
use quorate_machine::{MAX_FEATURE_LEVEL, snapshot_totals};
use serde::Serialize;

use super::archive::Catalog;
use super::archive::names::{BaseName, HEAD, Name};
use super::archive::objects::{Base, Head, if_intact};
use super::restore::CONCURRENT_READS;
use super::{Archive, ArchiveError, ArchiveSummary, Result};

/// What a base holds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct BaseSummary {
    /// The ids of the cluster's voters.
    pub voters: Vec<u64>,
    /// The feature level that a binary needs to restore it.
    pub feature_level: u16,
    /// The number of definitions. `None` if this version cannot tell.
    pub definitions: Option<u64>,
    /// The number of instances. `None` if this version cannot tell.
    pub instances: Option<u64>,
}

impl Archive {
    /// Reads everything that a restore could need, and compares the checksums. The cluster may
    /// continue writing to the archive meanwhile.
    ///
    /// # Errors
    /// [`ArchiveError::Broken`] if the archive is forked, or if an object is missing, damaged or from
    /// another cluster. Otherwise as [`list`](Self::list).
    pub async fn verify(&self) -> Result<ArchiveSummary> {
        let mut intact = BTreeSet::new();
        loop {
            let mut catalog = Catalog::open(self).await?;
            let fork = catalog.find_fork(&mut BTreeSet::new()).await?;
            catalog.read_all(&mut intact).await?;
            let mut summary = catalog.summary(fork.as_ref());
            catalog.describe_newest_base(&mut summary).await?;
            catalog.find_holes(&summary).await?;

            let reachable = catalog.chain().range_before(summary.fork_index.unwrap_or(u64::MAX));
            let reaches_latest = catalog.reaches_latest(reachable.as_ref());
            // The segment at which a restore has to stop matters more than any other damage.
            let next = reachable.as_ref().map(|range| format!("log/{:015}-", range.last_index));
            catalog
                .damage
                .sort_by_key(|it| !next.as_ref().is_some_and(|next| it.to_string().contains(next)));
            let cause = fork.map(|fork| fork.error()).into_iter().chain(catalog.damage).next();
            let Some(cause) = cause else { return Ok(summary) };
            // An expiry deletes the bases first. So if all are still there, it explains no loss.
            let bases = self.names::<_, BaseName>().await?;
            if catalog.bases.keys().all(|base| bases.contains_key(base)) {
                return Err(ArchiveError::Broken {
                    cause: cause.into(),
                    reachable,
                    reaches_latest,
                });
            }
        }
    }
}

/// An object that has to be read.
#[derive(Default)]
struct Unread {
    bytes: u64,
    /// What cannot be used without it.
    needed_by: Vec<String>,
}

impl Catalog {
    /// Reads the objects that are not yet known to be `intact`, except for the leftovers of an expiry.
    async fn read_all(&mut self, intact: &mut BTreeSet<String>) -> Result<()> {
        let objects = self.objects.clone();
        let mut unread = BTreeMap::<String, Unread>::new();
        let mut add = |name: String, bytes, needed_by| {
            if !intact.contains(&name) {
                let object = unread.entry(name).or_default();
                object.bytes = bytes;
                object.needed_by.push(needed_by);
            }
        };
        let bases = Vec::from_iter(self.bases.keys().copied());
        for &name in &bases {
            let base = self.note(name.name(), objects.read::<Base>(&name.name()).await)?;
            for part in base.iter().flat_map(|base| base.parts(name)) {
                add(part.name(), part.bytes, name.name());
            }
        }
        for (segment, bytes) in
            self.segments.iter().filter(|(it, _)| it.to.index > bases[0].link.index)
        {
            add(segment.name(), *bytes, segment.name());
        }
        for (purges, bytes) in self.purges.iter().filter(|(it, _)| it.end > bases[0].purges) {
            add(purges.name(), *bytes, purges.name());
        }

        objects.archive.expect_bytes(unread.values().map(|object| object.bytes).sum());
        let objects = &objects;
        let read = |(name, object): (String, Unread)| async move {
            (objects.read_body(&name).await.map(|_| name), object)
        };
        let mut results = stream::iter(unread).map(read).buffered(CONCURRENT_READS);
        while let Some((result, object)) = results.next().await {
            match result {
                Ok(name) => drop(intact.insert(name)),
                Err(error) if error.is_damage() => {
                    self.unusable.extend(object.needed_by);
                    self.damage.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn describe_newest_base(&mut self, summary: &mut ArchiveSummary) -> Result<()> {
        let name = *self.bases.keys().next_back().expect("an open catalog has a base");
        let read = self.objects.read::<Base>(&name.name()).await;
        let Some(base) = self.note(name.name(), read)? else { return Ok(()) };
        let meta = base.meta(name)?;
        if !Level::supported_with(MAX_FEATURE_LEVEL).includes(meta.level) {
            summary.warnings.push(format!("the backup has feature level {}, so only a newer version of Quorate can restore it", meta.level));
        }
        let (definitions, instances) = snapshot_totals(&base.state).unzip();
        summary.newest_base = Some(BaseSummary {
            voters: meta.membership.voters.iter().map(|node| node.get()).collect(),
            feature_level: meta.level.machine,
            definitions,
            instances,
        });
        Ok(())
    }

    /// Notes what the end mark counts, but the archive lacks.
    async fn find_holes(&mut self, summary: &ArchiveSummary) -> Result<()> {
        let Some(head) = &self.head else {
            let read = self.objects.read::<Head>(HEAD).await;
            return self.note(HEAD.to_owned(), read).map(drop);
        };
        // An expiry moves the mark before it deletes a base, so this must be read after the listing.
        let current = if_intact(self.objects.read::<Head>(HEAD).await)?;
        if let Some(first) = current.and_then(|head| head.first_index)
            && self.bases.keys().all(|base| base.link.index > first)
        {
            self.damage.push(ArchiveError::missing(&format!("base/{first:015}-*")));
        }
        let purges = self.end_of_purges(self.bases.keys().next().map_or(0, |base| base.purges));
        if purges < head.purges {
            self.damage.push(ArchiveError::missing(&format!("purges/{purges:015}-*")));
        }
        for end in summary.ranges.iter().map(|range| range.last_index) {
            let goes_on =
                summary.ranges.iter().any(|it| (it.first_index..it.last_index).contains(&end));
            if end < self.last_index() && !goes_on && !self.has_gap_after(end) {
                self.damage.push(Catalog::missing_after(end));
            }
        }
        Ok(())
    }
}
