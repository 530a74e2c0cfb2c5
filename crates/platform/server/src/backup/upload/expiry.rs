//! Deletes what no moment within the retention needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::check::Evidence;
use super::{Source, Uploader, message};
use crate::backup::archive::Catalog;
use crate::backup::archive::names::{BaseName, Name, PartName};
use crate::backup::archive::objects::{Base, if_intact};
use crate::backup::{ArchiveError, Result};

impl<S: Source> Uploader<'_, S> {
    /// Runs the expiry while no base leads to the present. If that is not safe, it does nothing; the
    /// failure of the base is reported already.
    pub(super) async fn make_room(&self, evidence: &mut Evidence) {
        let Ok(mut catalog) = Catalog::list(&self.objects).await else { return };
        let Ok(intact) = self.find_intact_base(&mut catalog, evidence).await else { return };
        // A listing without bases is no proof that there are none.
        let is_new = catalog.head.as_ref().is_some_and(|head| head.first_index.is_none());
        let has_chain = self.progress.borrow().head.is_some();
        if has_chain && (intact.is_some() || is_new) {
            self.expire(&catalog, intact).await;
        }
    }

    /// `catalog` must have no fork. Only bases before `newest` can expire, which must have been read back.
    pub(super) async fn expire(&self, catalog: &Catalog, newest: Option<BaseName>) {
        let result = self.delete_expired(catalog, newest).await;
        self.update(|progress| progress.expiry_error = message(&result));
    }

    async fn delete_expired(&self, catalog: &Catalog, newest: Option<BaseName>) -> Result<()> {
        let archive = &self.objects.archive;
        let written = self.progress.borrow().head.as_ref().and_then(|it| it.newest_base.clone());
        if let Some(name) = written
            && catalog.bases.keys().all(|base| base.name() != name)
            && archive.get(&name).await?.is_some()
        {
            return Err(ArchiveError::Unlisted(name));
        }
        // Only a catalog with all bases can tell that a part belongs to none.
        let mut parts = if catalog.listed_at >= self.sole_writer_at {
            archive.names::<_, PartName>().await?
        } else {
            BTreeMap::new()
        };
        // This confirms the leadership, so none of those parts is from the upload of a later leader.
        let now_ms = self.source.present().await?.complete_ms;

        // The start of the retention needs the base before it. That is never the newest one, so that a
        // restore has another to fall back on, even if log time leaps.
        let is_before_start = |base: &BaseName| {
            Duration::from_millis(now_ms.saturating_sub(base.complete_ms))
                >= self.settings.retention
        };
        let chain = catalog.chain();
        let ends = chain.main_ends(u64::MAX);
        let is_useful = |base: &BaseName| {
            !catalog.unusable.contains(&base.name())
                && ends.iter().any(|end| chain.route(*end, |it| it.link == base.link).is_some())
        };
        let mut expired = Vec::from_iter(catalog.bases.keys().copied());
        let first_kept = expired
            .iter()
            .rposition(|it| Some(*it) < newest && is_before_start(it) && is_useful(it));
        let kept = expired.split_off(first_kept.unwrap_or(0));
        let (first_index, first_purge) =
            kept.first().map_or((0, 0), |it| (it.link.index, it.purges));
        if first_kept.is_some() {
            let _log = self.log.lock().await;
            self.update(|progress| progress.head_mut().first_index = Some(first_index));
            // A full bucket may refuse the mark. The other loop repeats a failed write.
            let _ = self.upload_head().await;
        }
        // Bases go first, so that an interruption leaves none without its files.
        archive.delete(expired.into_iter().map(Name::name).collect()).await?;

        let mut needed = BTreeSet::from_iter(self.progress.borrow().attempted_parts.clone());
        for name in kept {
            match if_intact(self.objects.read::<Base>(&name.name()).await)? {
                Some(base) => needed.extend(base.parts(name)),
                // It may be readable again later.
                None => parts.retain(|part, _| part.series != name.series),
            }
        }
        parts.retain(|part, _| !needed.contains(part));
        let mut garbage: Vec<_> = parts.into_keys().map(Name::name).collect();
        let segments = catalog.segments.keys().filter(|it| it.to.index <= first_index);
        garbage.extend(segments.map(|it| it.name()));
        garbage
            .extend(catalog.purges.keys().filter(|it| it.end <= first_purge).map(|it| it.name()));
        archive.delete(garbage).await?;
        archive.delete_partial_uploads(self.settings.check_interval).await?;
        self.update(|progress| progress.head_mut().gaps.retain(|gap| gap.end > first_index));
        Ok(())
    }
}
