//! Uploads bases, and deletes what has expired. This runs beside the upload of the log, which must
//! not wait for a large base.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate::{Export, Pinned};

use super::format::{
    Base, BaseName, FILES, Name, PART_BYTES, PurgesName, SegmentName, is_part_name, parts,
};
use super::upload::Uploader;
use super::{ArchiveError, Result, blocking};
use crate::service::now_ms;

/// A failed attempt costs a checkpoint, so the next one waits for this many intervals.
const RETRY_INTERVALS: u32 = 3;

pub(super) async fn upload_bases(uploader: &Uploader<'_>) -> Infallible {
    let mut progress = uploader.progress.subscribe();
    let mut compacted_index = None;
    loop {
        let error = uploader.renew_base(&mut compacted_index).await.err();
        uploader.update(|progress| progress.base_error = error.as_ref().map(ToString::to_string));
        if error.is_some() {
            tokio::time::sleep(uploader.settings.interval.saturating_mul(RETRY_INTERVALS)).await;
        }
        // The log is uploaded once in each interval, and may then turn out to have a gap.
        progress.mark_unchanged();
        let _ = progress.changed().await;
    }
}

/// The moment that lies `period` before now, in milliseconds since the Unix epoch.
fn ago(period: Duration) -> u64 {
    now_ms().saturating_sub(u64::try_from(period.as_millis()).unwrap_or(u64::MAX))
}

impl Uploader<'_> {
    /// Takes a base if one is due. `compacted_index` caches that field of the newest base.
    async fn renew_base(&self, compacted_index: &mut Option<u64>) -> Result<()> {
        let newest = {
            let progress = self.progress.borrow();
            progress.bases.last().copied().filter(|_| progress.has_base())
        };
        let compacted = self.node.inspect(|status| status.storage.compacted_index);
        if let Some(newest) = newest.filter(|it| it.taken_ms > ago(self.settings.base_interval)) {
            if compacted_index.is_none() {
                *compacted_index = match self.objects.read::<Base>(&newest.name()).await {
                    Ok(base) => Some(base.compacted_index),
                    Err(error @ ArchiveError::Store(_)) => return Err(error),
                    // A new base replaces one that is damaged.
                    Err(_) => None,
                };
            }
            // A compaction removes purged data, which should soon leave the archive too.
            if compacted_index.is_some_and(|index| index >= compacted) {
                return Ok(());
            }
        }
        let name = self.upload_base(compacted).await?;
        *compacted_index = Some(compacted);
        self.update(|progress| progress.bases.push(name));
        self.expire().await
    }

    async fn upload_base(&self, compacted_index: u64) -> Result<BaseName> {
        let purges = self.progress.borrow().head.purges;
        let export = self.node.export().await.map_err(ArchiveError::node)?;
        let meta = export.meta();
        let name =
            BaseName { index: meta.last.index.0, time_ms: meta.timestamp_ms, taken_ms: now_ms() };
        let bytes = self.upload_files(&export).await?;
        // The previous leader may have been deleting files that this one has found.
        while self.upload_files(&export).await? > 0 {}

        let mut encoded = BytesMut::new();
        meta.encode(&mut encoded);
        let files = export.files().list().iter();
        let base = Base {
            meta: encoded.into(),
            state: export.state().to_vec(),
            files: files.map(|file| (file.name.clone(), file.bytes, file.checksum)).collect(),
            purges,
            compacted_index,
        };
        self.objects.write(&name.name(), &base).await?;
        tracing::info!(index = name.index, uploaded_bytes = bytes, "uploaded a base backup");
        Ok(name)
    }

    /// Uploads the parts that the archive lacks, and returns their size.
    async fn upload_files(&self, export: &Export) -> Result<u64> {
        let archive = &self.objects.archive;
        let present = BTreeSet::from_iter(archive.list_directory(FILES).await?);
        let mut uploaded = 0;
        for (number, file) in export.files().list().iter().enumerate() {
            if parts(file).all(|part| present.contains(&part)) {
                continue;
            }
            let files = Arc::clone(export.files());
            blocking(move || files.verify(number).map_err(ArchiveError::node)).await?;
            for (part, (name, bytes)) in (0..).zip(parts(file)) {
                let files = Arc::clone(export.files());
                let read = move || read_part(&*files, number, part * PART_BYTES, bytes);
                archive.put(&name, blocking(read).await?).await?;
                uploaded += bytes;
            }
        }
        Ok(uploaded)
    }

    /// Deletes what no moment within the retention needs. Bases go first, so that an interruption
    /// leaves none without its files.
    async fn expire(&self) -> Result<()> {
        let archive = &self.objects.archive;
        let mut expired: Vec<BaseName> = archive.names().await?;
        let start_ms = ago(self.settings.retention);
        let kept =
            expired.split_off(expired.iter().rposition(|it| it.taken_ms <= start_ms).unwrap_or(0));
        let Some(oldest) = kept.first().copied() else { return Ok(()) };
        archive.delete(expired.into_iter().map(Name::name).collect()).await?;
        self.update(|progress| progress.bases.clone_from(&kept));

        let mut needed = BTreeSet::new();
        let mut first_purge = u64::MAX;
        for name in kept {
            let base: Base = self.objects.read(&name.name()).await?;
            needed.extend(base.files().iter().flat_map(parts).map(|(name, _)| name));
            first_purge = first_purge.min(base.purges);
        }
        let files = archive.list_directory(FILES).await?.into_iter().map(|(name, _)| name);
        let mut garbage: Vec<String> =
            files.filter(|name| is_part_name(name) && !needed.contains(name)).collect();
        let segments: Vec<SegmentName> = archive.names().await?;
        garbage.extend(segments.into_iter().filter(|it| it.last <= oldest.index).map(Name::name));
        let purges: Vec<PurgesName> = archive.names().await?;
        garbage.extend(purges.into_iter().filter(|it| it.end <= first_purge).map(Name::name));
        archive.delete(garbage).await
    }
}

fn read_part(files: &dyn Pinned, file: usize, offset: u64, bytes: u64) -> Result<Vec<u8>> {
    let mut part = vec![0; usize::try_from(bytes).expect("a part is small")];
    files.read(file, offset, &mut part).map_err(ArchiveError::node)?;
    Ok(part)
}
