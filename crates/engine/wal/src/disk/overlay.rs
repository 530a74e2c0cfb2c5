//! A copy-on-write disk, for running normal recovery on a data directory that must not be modified.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use crate::disk::{Disk, LockGuard};

/// A copy-on-write layer over another disk. Reads see the lower disk plus all changes made through
/// this layer; the lower disk never changes. File locks are taken on the lower disk, so that no
/// other process changes its files. Clones are cheap and share the same layer.
///
/// Changes are kept in memory, in pages of 4 KiB. Opening a log needs few pages, because recovery
/// only repairs the end of the log.
#[derive(Debug)]
pub struct Overlay<D: Disk> {
    lower: D,
    layer: Rc<RefCell<Layer<D::File>>>,
}

/// The changes that an `Overlay` keeps in memory.
#[derive(Debug)]
struct Layer<F> {
    /// Every file touched through the overlay. `None` marks a file that was removed or renamed.
    files: BTreeMap<String, Option<Rc<OverlayPages<F>>>>,
    /// The directories that were created.
    directories: BTreeSet<String>,
}

/// One file of an `Overlay`: the file on the lower disk, and the pages that were written over it.
#[derive(Debug)]
struct OverlayPages<F> {
    /// The original file on the underlying disk. `None` for a new file, which exists only in
    /// memory.
    lower: Option<F>,
    /// How many bytes of the original file on the underlying disk are still visible. Truncation
    /// lowers this number. If the file grows again, the truncated bytes then read as zeros.
    lower_len: Cell<u64>,
    len: Cell<u64>,
    /// The written pages by number.
    pages: RefCell<BTreeMap<u64, Box<[u8; PAGE_BYTES]>>>,
}

/// An open file of an [`Overlay`].
#[derive(Debug)]
pub struct OverlayFile<F>(Rc<OverlayPages<F>>);

impl<D: Disk + Clone> Clone for Overlay<D> {
    fn clone(&self) -> Overlay<D> {
        Overlay { lower: self.lower.clone(), layer: Rc::clone(&self.layer) }
    }
}

impl<D: Disk> Overlay<D> {
    /// Creates a copy-on-write disk on top of the disk `lower`. At first, both disks have the same
    /// content.
    pub fn new(lower: D) -> Overlay<D> {
        let layer = Layer { files: BTreeMap::new(), directories: BTreeSet::new() };
        Overlay { lower, layer: Rc::new(RefCell::new(layer)) }
    }

    /// Returns the overlay's view of the file `name`. Opens the file on the underlying disk at the
    /// first use.
    fn overlay(&self, name: &str) -> io::Result<Rc<OverlayPages<D::File>>> {
        if let Some(known) = self.layer.borrow().files.get(name) {
            return known.clone().ok_or_else(|| io::ErrorKind::NotFound.into());
        }
        let file = self.lower.open(name)?;
        let len = self.lower.len(&file)?;
        let overlay = Rc::new(OverlayPages::over(Some(file), len));
        self.layer.borrow_mut().files.insert(name.to_owned(), Some(Rc::clone(&overlay)));
        Ok(overlay)
    }

    fn page(
        &self,
        overlay: &OverlayPages<D::File>,
        number: u64,
    ) -> io::Result<Box<[u8; PAGE_BYTES]>> {
        if let Some(page) = overlay.pages.borrow().get(&number) {
            return Ok(page.clone());
        }
        let mut page = Box::new([0; PAGE_BYTES]);
        let from = number * PAGE_BYTES as u64;
        let counts = overlay.lower_len.get().saturating_sub(from).min(PAGE_BYTES as u64);
        let counts = usize::try_from(counts).expect("a page offset fits in a usize");
        let mut done = 0;
        while let (Some(lower), true) = (&overlay.lower, done < counts) {
            match self.lower.read_at(lower, &mut page[done..counts], from + done as u64)? {
                0 => break,
                read => done += read,
            }
        }
        Ok(page)
    }
}

impl<F> OverlayPages<F> {
    fn over(lower: Option<F>, len: u64) -> OverlayPages<F> {
        OverlayPages {
            lower,
            lower_len: Cell::new(len),
            len: Cell::new(len),
            pages: RefCell::default(),
        }
    }
}

impl<D: Disk> Disk for Overlay<D> {
    type File = OverlayFile<D::File>;

    fn create_dir(&self, name: &str) -> io::Result<()> {
        self.layer.borrow_mut().directories.insert(name.to_owned());
        Ok(())
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        Ok(OverlayFile(self.overlay(name)?))
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        match self.overlay(name) {
            Ok(_) => return Err(io::ErrorKind::AlreadyExists.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let overlay = Rc::new(OverlayPages::over(None, 0));
        self.layer.borrow_mut().files.insert(name.to_owned(), Some(Rc::clone(&overlay)));
        Ok(OverlayFile(overlay))
    }

    fn read_at(&self, file: &Self::File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let overlay = &file.0;
        let left = overlay.len.get().saturating_sub(offset);
        let len = usize::try_from(left).map_or(buffer.len(), |left| left.min(buffer.len()));
        let through = (offset + len as u64).div_ceil(PAGE_BYTES as u64);
        let untouched =
            overlay.pages.borrow().range(offset / PAGE_BYTES as u64..through).next().is_none();
        if let (Some(lower), true, true) =
            (&overlay.lower, untouched, offset + len as u64 <= overlay.lower_len.get())
        {
            return self.lower.read_at(lower, &mut buffer[..len], offset);
        }
        let mut done = 0;
        while done < len {
            let at = offset + done as u64;
            let page = self.page(overlay, at / PAGE_BYTES as u64)?;
            let within =
                usize::try_from(at % PAGE_BYTES as u64).expect("a page offset fits in a usize");
            let step = (len - done).min(PAGE_BYTES - within);
            buffer[done..done + step].copy_from_slice(&page[within..within + step]);
            done += step;
        }
        Ok(len)
    }

    fn write_at(&self, file: &Self::File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let overlay = &file.0;
        let mut done = 0;
        while done < bytes.len() {
            let at = offset + done as u64;
            let number = at / PAGE_BYTES as u64;
            let mut page = self.page(overlay, number)?;
            let within =
                usize::try_from(at % PAGE_BYTES as u64).expect("a page offset fits in a usize");
            let step = (bytes.len() - done).min(PAGE_BYTES - within);
            page[within..within + step].copy_from_slice(&bytes[done..done + step]);
            overlay.pages.borrow_mut().insert(number, page);
            done += step;
        }
        overlay.len.set(overlay.len.get().max(offset + bytes.len() as u64));
        Ok(())
    }

    fn allocate(&self, file: &Self::File, len: u64) -> io::Result<()> {
        let overlay = &file.0;
        overlay.len.set(overlay.len.get().max(len));
        Ok(())
    }

    fn set_len(&self, file: &Self::File, len: u64) -> io::Result<()> {
        let overlay = &file.0;
        if len < overlay.len.get() {
            let number = len / PAGE_BYTES as u64;
            let mut page = self.page(overlay, number)?;
            page[usize::try_from(len % PAGE_BYTES as u64)
                .expect("a page offset fits in a usize")..]
                .fill(0);
            let mut pages = overlay.pages.borrow_mut();
            pages.split_off(&number);
            pages.insert(number, page);
            overlay.lower_len.set(overlay.lower_len.get().min(len));
        }
        overlay.len.set(len);
        Ok(())
    }

    fn len(&self, file: &Self::File) -> io::Result<u64> {
        Ok(file.0.len.get())
    }

    fn sync(&self, _file: &Self::File) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let overlay = self.overlay(from)?;
        let mut layer = self.layer.borrow_mut();
        layer.files.insert(to.to_owned(), Some(overlay));
        layer.files.insert(from.to_owned(), None);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.overlay(name)?;
        self.layer.borrow_mut().files.insert(name.to_owned(), None);
        Ok(())
    }

    fn list(&self, name: &str) -> io::Result<Vec<String>> {
        let layer = self.layer.borrow();
        let lower = match self.lower.list(name) {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && layer.directories.contains(name) =>
            {
                Vec::new()
            }
            lower => lower?,
        };
        let mut names: BTreeSet<String> = lower.into_iter().collect();
        let prefix = if name.is_empty() { String::new() } else { format!("{name}/") };
        for (file, overlay) in &layer.files {
            match (file.strip_prefix(&prefix), overlay) {
                (Some(here), Some(_)) if !here.contains('/') => drop(names.insert(here.to_owned())),
                (Some(here), None) => drop(names.remove(here)),
                (Some(_) | None, Some(_)) | (None, None) => {}
            }
        }
        Ok(names.into_iter().collect())
    }

    fn lock(&self, name: &str) -> io::Result<LockGuard> {
        self.lower.lock(name)
    }
}

const PAGE_BYTES: usize = 4096;
