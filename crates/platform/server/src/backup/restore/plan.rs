//! Chooses the objects for a restore.

use std::collections::{BTreeMap, BTreeSet};

use quorate::internal::Entry;
use quorate_machine::{Command, Purge};

use super::RestorePoint;
use crate::backup::archive::names::{BaseName, HEAD, Name};
use crate::backup::archive::objects::{Base, if_intact};
use crate::backup::archive::{Catalog, Fork, Link, Route};
use crate::backup::{ArchiveError, Result};

pub(super) struct Plan {
    pub(super) route: Route,
    pub(super) base: Base,
    /// The last entry to restore, unless the base has it.
    pub(super) last: Option<Entry>,
}

impl Plan {
    pub(super) fn index(&self) -> u64 {
        self.last.as_ref().map_or(self.route.base.link.index, |entry| entry.id.index.0)
    }
}

impl RestorePoint {
    /// Whether the state at this point includes an entry.
    fn includes(self, index: u64, timestamp_ms: u64) -> bool {
        match self {
            RestorePoint::Latest => true,
            RestorePoint::Time(time_ms) => timestamp_ms <= time_ms,
            RestorePoint::Index(last) => index <= last,
        }
    }
}

impl Catalog {
    /// Returns `None` if it has found damage, and has to be called again.
    pub(super) async fn plan(
        &mut self,
        point: RestorePoint,
        fork: Option<&Fork>,
    ) -> Result<Option<Plan>> {
        let branch = self.branch(fork)?;
        if branch.is_none() && fork.is_some_and(|fork| point.includes(fork.index, fork.time_ms)) {
            return Err(self.unreachable(point, fork));
        }
        let last_index = branch.map_or(self.last_index(), |end| end.index);
        let is_enough = |index, complete_ms| match point {
            RestorePoint::Latest => index >= last_index,
            RestorePoint::Time(time_ms) => complete_ms >= time_ms,
            RestorePoint::Index(wanted) => index >= wanted,
        };
        let chain = self.chain();
        let ends = match branch {
            Some(end) => chain.links().filter(|link| *link == end).collect(),
            None => chain.ends(),
        };
        let suits = |base: &BaseName| point.includes(base.link.index, base.time_ms);
        let mut ends =
            ends.into_iter().rev().filter(|end| is_enough(end.index, chain.range(*end).last_ms));
        let Some(mut route) = ends.find_map(|end| chain.route(end, suits)) else {
            return Err(self.unreachable(point, fork));
        };
        if is_enough(route.base.link.index, route.base.complete_ms) {
            route.segments.clear();
        }
        let needed = route.segments.iter().position(|it| is_enough(it.to.index, it.complete_ms));
        route.segments.truncate(needed.map_or(usize::MAX, |last| last + 1));

        let mut last = None;
        while last.is_none()
            && let Some(&segment) = route.segments.last()
        {
            let Some(entries) = self.entries(segment).await? else { return Ok(None) };
            last = entries.into_iter().rfind(|it| point.includes(it.id.index.0, it.timestamp_ms));
            route.segments.pop_if(|_| last.is_none());
        }
        let read = self.objects.read(&route.base.name()).await;
        let Some(base) = self.note(route.base.name(), read)? else { return Ok(None) };
        Ok(Some(Plan { route, base, last }))
    }

    /// The end of the branch that the operator has chosen. `None` if that decides nothing.
    fn branch(&self, fork: Option<&Fork>) -> Result<Option<Link>> {
        let Some(branch) = &self.objects.archive.branch else { return Ok(None) };
        let named = self.links().find(|link| link.branch() == *branch);
        let named = named.ok_or_else(|| ArchiveError::UnknownBranch(branch.clone()))?;
        // The history may have grown since the operator has listed it.
        let mut links = BTreeSet::from([named]);
        for segment in self.segments.keys() {
            if links.contains(&segment.from) {
                links.insert(segment.to);
            }
        }
        Ok(links.pop_last().filter(|_| fork.is_some_and(|fork| named.index >= fork.index)))
    }

    /// Explains why there is no way to `point`.
    fn unreachable(&mut self, point: RestorePoint, fork: Option<&Fork>) -> ArchiveError {
        let chain = self.chain();
        let reachable = chain
            .links()
            .rev()
            .filter(|link| fork.is_none_or(|fork| link.index < fork.index))
            .map(|link| chain.range(link))
            .find(|range| point.includes(range.last_index, range.last_ms));
        let hole = reachable.as_ref().map(|range| range.last_index).filter(|&end| {
            end < self.last_index() && (point == RestorePoint::Latest || !self.has_gap_after(end))
        });
        let fork_error = fork
            .filter(|fork| {
                matches!(self.branch(Some(fork)), Ok(None))
                    && point.includes(fork.index, fork.time_ms)
            })
            .map(Fork::error);
        let hole_error = hole.filter(|_| fork.is_none()).map(Catalog::missing_after);
        if let Some(cause) = fork_error.or(self.damage.pop()).or(hole_error) {
            let reaches_latest = self.reaches_latest(reachable.as_ref());
            return ArchiveError::Broken { cause: cause.into(), reachable, reaches_latest };
        }
        let ranges: Vec<_> = self.summary(fork).ranges.iter().map(ToString::to_string).collect();
        ArchiveError::NotCovered { wanted: point, covered: ranges.join(", and ") }
    }

    /// Returns the commands that repeat the purges after the restored moment, and warnings if they may
    /// not be all.
    pub(super) async fn later_purges(
        &self,
        plan: &Plan,
        fork: Option<&Fork>,
    ) -> Result<(Vec<Command>, Vec<String>)> {
        let mut names = Vec::from_iter(self.purges.keys().copied());
        let mut end = self.head.as_ref().map_or(0, |head| head.purges);
        // What a clone has purged must not be lost in the history that the operator has chosen.
        if let (Some(fork), Some(branch)) = (fork, self.branch(fork)?) {
            let route = self.chain().route(branch, |base| *base == plan.route.base);
            let own: BTreeSet<_> =
                route.iter().flat_map(|it| &it.segments).map(|it| it.to).collect();
            names.retain(|name| name.link.index < fork.index || own.contains(&name.link));
            end = 0;
        }
        let mut next = plan.route.base.purges;
        let mut purges = BTreeMap::new();
        for name in names {
            end = end.max(name.end);
            if name.link.index <= plan.index() {
                next = next.max(name.end);
            } else if let Some(read) =
                if_intact(self.objects.read::<Vec<Purge>>(&name.name()).await)?
            {
                purges.extend(read.into_iter().map(|it| ((it.number, it.index), it)));
            }
        }

        let mut warnings = Vec::new();
        if self.head.is_none() {
            warnings.push(format!("the end mark `{HEAD}` is missing or damaged, so there is no proof that the archive still has its last entries, or all later purges"));
        }
        let marked = self.head.as_ref().map_or(u64::MAX, |head| head.link.index);
        if marked.max(plan.index()) < self.last_index() {
            warnings.push(format!(
                "the last upload is unfinished, so purges after index {marked} may not be repeated"
            ));
        }
        let found: BTreeSet<_> = purges.keys().map(|(number, _)| *number).collect();
        let lost = end.saturating_sub(next) - found.range(next..).count() as u64;
        if lost > 0 {
            warnings.push(format!("the archive has lost the records of {lost} of the later purges; purge those instances again"));
        }
        let repeat = |Purge { machine, id, .. }| Command::Purge {
            machine,
            id,
            force: true,
            skip_undo: true,
            etag: None,
        };
        let later = purges.into_values().filter(|purge| purge.index > plan.index());
        Ok((later.map(repeat).collect(), warnings))
    }
}
