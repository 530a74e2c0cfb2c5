//! Presents the stores of the ledger and its guest as one. The first byte of each file name and each
//! key says to which of them it belongs.

use std::io;
use std::sync::Arc;

use quorate_raft::types::{EntryId, Index};
use quorate_replica::state_machine::{FileInfo, Files, KeyValue, PeerScan, Pinned, Storage};
use quorate_wal::read_verified;

pub(super) const LEDGER: u8 = b'0';
pub(super) const GUEST: u8 = b'1';

/// The ledger's storage, followed by the guest's if there is one.
pub(super) struct CombinedStorage(pub(super) Vec<Arc<dyn Storage>>);

impl Storage for CombinedStorage {
    fn pin(&self) -> io::Result<Arc<dyn Pinned>> {
        let parts = self.0.iter().map(|part| part.pin()).collect::<io::Result<Vec<_>>>()?;
        let mut pinned = CombinedPinned { parts, files: Vec::new(), places: Vec::new() };
        for (part, (prefix, files)) in (LEDGER..).zip(&pinned.parts).enumerate() {
            for (file, info) in files.list().iter().enumerate() {
                let name = format!("{}{}", char::from(prefix), info.name);
                pinned.files.push(FileInfo { name, ..*info });
                pinned.places.push((part, file));
            }
        }
        Ok(Arc::new(pinned))
    }

    fn is_damaged(&self) -> bool {
        self.0.iter().any(|part| part.is_damaged())
    }

    fn scrub(&self) -> Option<u64> {
        self.0.iter().filter_map(|part| part.scrub()).reduce(u64::saturating_add)
    }

    fn compact(&self, request: Index) {
        self.0.iter().for_each(|part| part.compact(request));
    }

    fn compact_step(&self) -> io::Result<bool> {
        self.0.iter().try_fold(false, |has_worked, part| Ok(part.compact_step()? || has_worked))
    }

    fn compacted(&self) -> Index {
        self.0.iter().map(|part| part.compacted()).min().unwrap_or_default()
    }
}

struct CombinedPinned {
    parts: Vec<Arc<dyn Pinned>>,
    files: Vec<FileInfo>,
    /// For each file, its part and its position in the list of that part.
    places: Vec<(usize, usize)>,
}

impl Files for CombinedPinned {
    fn list(&self) -> &[FileInfo] {
        &self.files
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let (part, file) = self.places[file];
        self.parts[part].read(file, offset, buffer)
    }
}

impl Pinned for CombinedPinned {
    fn last(&self) -> io::Result<EntryId> {
        self.parts[0].last()
    }

    fn verify(&self, file: usize) -> io::Result<()> {
        let (part, file) = self.places[file];
        self.parts[part].verify(file)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, max_bytes: usize) -> io::Result<Vec<KeyValue>> {
        for (prefix, part) in (LEDGER..).zip(&self.parts) {
            let start = &[prefix][..];
            if from >= &[prefix + 1][..] || to.is_some_and(|to| to <= start) {
                continue;
            }
            let from = from.strip_prefix(start).unwrap_or_default();
            let page = part.scan(from, to.and_then(|to| to.strip_prefix(start)), max_bytes)?;
            if !page.is_empty() {
                let prefixed = |(key, value): KeyValue| ([start, &key].concat(), value);
                return Ok(page.into_iter().map(prefixed).collect());
            }
        }
        Ok(Vec::new())
    }

    fn repair(&self, peers: &mut PeerScan<'_>) -> io::Result<()> {
        (LEDGER..).zip(&self.parts).try_for_each(|(prefix, part)| {
            part.repair(&mut |from, to| {
                let page = peers(&[&[prefix], from].concat(), &[&[prefix], to].concat())?;
                Ok(page.into_iter().map(|(key, value)| (key[1..].to_vec(), value)).collect())
            })
        })
    }
}

/// The files of one of the stores, under their own names. They are read in advance, so that no fault
/// of the disk comes between the installs of the two stores, which must act as one.
#[derive(Default)]
pub(super) struct Part {
    files: Vec<FileInfo>,
    contents: Vec<Vec<u8>>,
}

impl Part {
    pub(super) fn of(all: &dyn Files, prefix: u8) -> io::Result<Part> {
        let mut part = Part::default();
        for (file, info) in all.list().iter().enumerate() {
            let Some(name) = info.name.strip_prefix(char::from(prefix)) else { continue };
            let mut content = Vec::new();
            read_verified(all, file, |_, piece| io::Write::write_all(&mut content, piece))?;
            part.files.push(FileInfo { name: name.to_owned(), ..*info });
            part.contents.push(content);
        }
        Ok(part)
    }
}

impl Files for Part {
    fn list(&self) -> &[FileInfo] {
        &self.files
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut content = io::Cursor::new(&self.contents[file]);
        content.set_position(offset);
        io::Read::read_exact(&mut content, buffer)
    }
}
