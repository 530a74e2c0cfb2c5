//! Deletes what no moment within the retention needs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Source, Uploader};
use crate::backup::Result;
use crate::backup::archive::Catalog;
use crate::backup::archive::names::{BaseName, Name, PartName};
use crate::backup::archive::objects::{Base, if_intact};

impl<S: Source> Uploader<'_, S> {
    /// `catalog` must have just passed a check, so it has no fork, and the newest base is intact.
    pub(super) async fn expire(&self, catalog: &Catalog) -> Result<()> {
        let archive = &self.objects.archive;
        let mut parts = archive.names::<_, PartName>().await?;
        // This confirms the leadership, so none of those parts is from the upload of a later leader.
        let now_ms = self.source.present().await?.complete_ms;
        let newest = self.progress.borrow().base;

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
        let Some(oldest) = kept.first().copied() else { return Ok(()) };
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
        let segments = catalog.segments.keys().filter(|it| it.to.index <= oldest.link.index);
        garbage.extend(segments.map(|it| it.name()));
        garbage
            .extend(catalog.purges.keys().filter(|it| it.end <= oldest.purges).map(|it| it.name()));
        archive.delete(garbage).await?;
        self.update(|progress| progress.head_mut().gaps.retain(|gap| gap.end > oldest.link.index));
        Ok(())
    }
}
