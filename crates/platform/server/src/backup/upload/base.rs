//! Uploads bases.

use std::time::Duration;

use tokio::time::Instant;

use super::check::Evidence;
use super::progress::random_number;
use super::{Checkpoint, Present, Source, Uploader};
use crate::backup::Result;
use crate::backup::archive::Link;
use crate::backup::archive::names::{BaseName, Name, PartName};
use crate::backup::archive::objects::{Base, FRAME_BYTES, Head};

impl<S: Source> Uploader<'_, S> {
    pub(super) fn needs_base(&self) -> bool {
        let progress = self.progress.borrow();
        let Some(base) = progress.base.filter(|_| !progress.has_gap) else { return true };
        // Nothing expires until a base has been read back, so on a slow link the next one must wait.
        let is_read_back = progress.is_base_read;
        if is_read_back && !progress.has_fallback {
            return true;
        }
        progress.present.filter(|_| is_read_back || progress.check_error.is_some()).is_some_and(
            |present| {
                let age =
                    Duration::from_millis(present.complete_ms.saturating_sub(base.complete_ms));
                // A restore needs disk space and time for all of the log after the base. And a compaction
                // removes purged data, which should soon leave the archive too.
                age >= self.settings.base_interval
                    || progress.log_bytes >= progress.base_bytes.max(self.source.min_log_bytes())
                    || progress.compacted_index < present.compacted_index
            },
        )
    }

    pub(super) async fn take_base(&self, evidence: &mut Evidence) -> Result<()> {
        // A base must sit at the end of a segment, so the log waits until that is written.
        let log = self.log.lock().await;
        let before = self.source.present().await?;
        if self.progress.borrow().end().is_none() {
            self.source.retain_log(before.index).await;
        }
        let checkpoint = self.source.checkpoint().await?;
        let after = self.source.present().await?;
        let index = checkpoint.meta().last.index.0;
        let link = match self.extend_chain(index, &after).await? {
            Some(link) => link,
            None => {
                let link = self.start_chain(index, &before);
                // Without the mark, the gap would look like a loss. The other loop repeats a failed write.
                let _ = self.upload_head().await;
                link
            }
        };
        self.source.retain_log(index).await;
        let covered_bytes = self.progress.borrow().log_bytes;
        drop(log);

        let time_ms = checkpoint.meta().timestamp_ms;
        let complete_ms = if after.index == index { after.complete_ms } else { before.complete_ms };
        let series = self.progress.borrow().next_series;
        let name = BaseName { link, complete_ms, time_ms, purges: before.purges, series };
        let bytes = self.upload_files(name, &checkpoint, evidence).await?;
        let base = Base {
            position: after.position,
            compacted_index: before.compacted_index,
            ..Base::of(&checkpoint)
        };
        // A base would make the location look like an archive again, if that has vanished meanwhile.
        self.objects.check_owner().await?;
        // This confirms the leadership. The next leader deletes the files of a base that comes too late.
        self.source.present().await?;
        self.objects.write(&name.name(), &base).await?;
        tracing::info!(index, uploaded_bytes = bytes, "uploaded a base backup");
        self.update(|progress| {
            let previous = progress.base.replace(name);
            progress.has_fallback = previous.is_some();
            progress.next_series = previous.map_or_else(random_number, |base| base.series);
            progress.compacted_index = base.compacted_index;
            progress.base_bytes = base.bytes();
            progress.log_bytes -= covered_bytes;
            progress.is_base_read = false;
            progress.head_mut().is_damaged = false;
            progress.head_mut().newest_base = Some(name.name());
            progress.head_mut().fallback_series = previous.map(|base| base.series);
            progress.head_mut().first_index.get_or_insert(index);
        });
        Ok(())
    }

    /// Begins the first chain, or the one after a gap.
    fn start_chain(&self, index: u64, before: &Present) -> Link {
        let link = Link { index, hash: random_number() };
        self.update(|progress| {
            if let Some(head) = &mut progress.head {
                let stored = progress.stored_head.as_ref().map_or(0, |it| it.link.index);
                head.gaps.push(head.link.index.max(stored)..index);
                head.link = link;
            } else {
                let Head { first_index, newest_base, .. } =
                    progress.stored_head.clone().unwrap_or_default();
                progress.head = Some(Head {
                    link,
                    first_index,
                    newest_base,
                    purges: before.purges,
                    ..Head::default()
                });
            }
            progress.complete_ms = before.complete_ms;
            progress.has_gap = false;
            progress.base = None;
        });
        link
    }

    /// Uploads the parts that the series lacks, and returns their size. That can take hours, so the
    /// checks of the last base continue between the parts.
    async fn upload_files(
        &self,
        name: BaseName,
        checkpoint: &S::Checkpoint,
        evidence: &mut Evidence,
    ) -> Result<u64> {
        let stored = self.objects.archive.names::<_, PartName>().await?;
        let mut files: Vec<_> = checkpoint.files().iter().map(|file| name.parts(file)).collect();
        self.update(|progress| progress.attempted_parts = files.concat());
        for parts in &mut files {
            parts.retain(|part| stored.get(part) != Some(&(part.bytes + FRAME_BYTES)));
        }
        let bytes = files.iter().flatten().map(|part| part.bytes).sum();
        self.update(|progress| progress.status.unsent_bytes = bytes);
        let mut checked_at = Instant::now();
        for (number, parts) in files.into_iter().enumerate() {
            if !parts.is_empty() {
                checkpoint.verify(number).await?;
            }
            for part in parts {
                if checked_at.elapsed() >= self.settings.check_interval {
                    self.check(evidence).await;
                    checked_at = Instant::now();
                }
                self.objects
                    .write_body(&part.name(), &checkpoint.read(number, part).await?)
                    .await?;
                self.update(|progress| progress.status.unsent_bytes -= part.bytes);
            }
        }
        Ok(bytes)
    }
}
