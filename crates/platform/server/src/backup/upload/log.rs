//! Uploads the log, the purges and the end mark, in this order.

use quorate::internal::Entry;

use super::{Present, Source, Uploader};
use crate::backup::Result;
use crate::backup::archive::Link;
use crate::backup::archive::names::{HEAD, Name, PurgesName, SegmentName};
use crate::backup::archive::objects::{Head, Segment, if_intact};

impl<S: Source> Uploader<'_, S> {
    /// Uploads all that has happened so far.
    pub(super) async fn upload_round(&self) -> Result<()> {
        let _log = self.log.lock().await;
        let present = self.source.present().await?;
        self.update(|progress| progress.present = Some(present));
        if let Some(end) = self.extend_chain(present.index, &present).await? {
            self.upload_purges(end, &present).await?;
            self.update(|progress| {
                progress.complete_ms = progress.complete_ms.max(present.complete_ms)
            });
        }
        self.upload_head().await
    }

    /// Uploads the entries up to `index`, and returns its link. `None` if there is a gap before it.
    pub(super) async fn extend_chain(&self, index: u64, present: &Present) -> Result<Option<Link>> {
        loop {
            let end = self.progress.borrow().end();
            let Some(from) = end.filter(|end| end.index < index) else { return Ok(end) };
            let mut entries = self.source.entries(from.index + 1).await?;
            entries.retain(|entry| entry.id.index.0 <= index);
            let Some(last) = entries.last() else {
                tracing::warn!(
                    after = from.index,
                    "the backup has a gap, because the next entry was removed or skipped; taking a new base backup"
                );
                self.update(|progress| progress.has_gap = true);
                return Ok(None);
            };
            // The next entry can have the same timestamp.
            let mut complete_ms = last.timestamp_ms.saturating_sub(1);
            if last.id.index.0 == present.index {
                complete_ms = complete_ms.max(present.complete_ms);
            }
            let name = SegmentName { from, to: from.after(&entries), complete_ms };
            let bytes: usize = entries.iter().map(Entry::encoded_len).sum();
            self.objects
                .write_segment(name, &Segment { position: present.position, entries })
                .await?;
            self.update(|progress| {
                progress.head_mut().link = name.to;
                progress.last_segment = Some(name);
                progress.log_bytes += bytes as u64;
                if progress.head_mut().purges == present.purges {
                    progress.complete_ms = progress.complete_ms.max(complete_ms);
                }
            });
            self.source.retain_log(name.to.index).await;
        }
    }

    async fn upload_purges(&self, link: Link, present: &Present) -> Result<()> {
        let mut first = self.progress.borrow().head.as_ref().map_or(0, |head| head.purges);
        while first < present.purges {
            let mut purges = self.source.purges(first).await?;
            purges.retain(|purge| purge.number < present.purges);
            // After an outage of more than a week, the oldest ones are no longer listed. A restore
            // notices that, because the name still counts them.
            let end = purges.last().map_or(present.purges, |purge| purge.number + 1);
            self.objects.write(&PurgesName { first, end, link }.name(), &purges).await?;
            self.update(|progress| progress.head_mut().purges = end);
            first = end;
        }
        Ok(())
    }

    /// Writes the end mark only if it differs, because a versioned bucket keeps every copy.
    pub(super) async fn upload_head(&self) -> Result<()> {
        let Some(head) = self.progress.borrow().head.clone() else { return Ok(()) };
        let found = if_intact(self.objects.read(HEAD).await)?;
        // A mark that is further on is the only proof that objects are lost.
        let is_current =
            found.as_ref().is_some_and(|it: &Head| *it == head || it.link.index > head.link.index);
        self.update(|progress| {
            progress.is_head_foreign |= found != progress.stored_head;
            progress.stored_head = found;
        });
        if !is_current {
            self.objects.write(HEAD, &head).await?;
            self.update(|progress| progress.stored_head = Some(head));
        }
        Ok(())
    }
}
