//! Hands the objects of a plan to code that blocks, and that knows nothing of archives.

use std::cell::RefCell;
use std::io;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate::internal::Entry;
use quorate::on_disk::{FileInfo, Files};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::CONCURRENT_READS;
use super::plan::Plan;
use crate::backup::archive::names::{Name, PartName};
use crate::backup::archive::objects::Objects;
use crate::backup::{ArchiveError, Result};

pub(super) struct Download<'a> {
    objects: &'a Objects,
    plan: &'a Plan,
    files: Vec<FileInfo>,
    /// The part that was read last. Files are read front to back.
    part: RefCell<Option<(PartName, Bytes)>>,
    /// The base or the segment that could not be read, and why.
    failure: RefCell<Option<(String, ArchiveError)>>,
}

impl<'a> Download<'a> {
    pub(super) fn new(objects: &'a Objects, plan: &'a Plan) -> Download<'a> {
        Download {
            objects,
            plan,
            files: plan.base.files(),
            part: RefCell::default(),
            failure: RefCell::default(),
        }
    }

    /// Iterates over the entries after the base, in batches.
    pub(super) fn log(&self) -> impl Iterator<Item = io::Result<Vec<Entry>>> {
        let segments = &self.plan.route.segments;
        // As tasks, the downloads continue while the caller writes to its disk.
        let read = |&segment| {
            let objects = self.objects.clone();
            AbortOnDropHandle::new(tokio::spawn(async move { objects.read_segment(segment).await }))
        };
        let mut results = stream::iter(segments).map(read).buffered(CONCURRENT_READS);
        segments.iter().map(move |segment| {
            let result =
                Handle::current().block_on(results.next()).expect("each segment has a result")?;
            let mut entries = result.map_err(|error| self.fail(segment.name(), error))?.entries;
            entries.retain(|entry| entry.id.index.0 <= self.plan.index());
            Ok(entries)
        })
    }

    pub(super) fn take_failure(&self) -> Option<(String, ArchiveError)> {
        self.failure.take()
    }

    fn fail(&self, name: String, error: ArchiveError) -> io::Error {
        let message = error.to_string();
        self.failure.replace(Some((name, error)));
        io::Error::other(message)
    }

    fn read_part(&self, name: PartName) -> Result<Bytes> {
        let bytes = match self.part.take() {
            Some((last, bytes)) if last == name => bytes,
            _ => Handle::current().block_on(self.objects.read_body(&name.name()))?,
        };
        if bytes.len() as u64 != name.bytes {
            return Err(ArchiveError::damaged(&name.name(), "has the wrong size"));
        }
        self.part.replace(Some((name, bytes.clone())));
        Ok(bytes)
    }
}

impl Files for Download<'_> {
    fn list(&self) -> &[FileInfo] {
        &self.files
    }

    fn read(&self, file: usize, mut offset: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        let base = self.plan.route.base;
        while !buffer.is_empty() {
            if offset >= self.files[file].bytes {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let name = base.part_at(&self.files[file], offset);
            let part = self.read_part(name).map_err(|error| self.fail(base.name(), error))?;
            let start = usize::try_from(offset - name.offset).expect("a part is small");
            offset += io::Write::write(&mut buffer, &part[start..])? as u64;
        }
        Ok(())
    }
}
