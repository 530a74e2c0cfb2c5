//! The requests to an object store. They rely on no order or offset of listings, and on no etags,
//! because real servers differ in those (`docs/reference/backups.md`).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use tokio::sync::watch;

use super::names::DIRECTORIES;
use super::ownership::is_archive_name;
use crate::backup::file::FileReader;
use crate::backup::{ArchiveError, Result, blocking};
use crate::config::Location;
use crate::integration::Integrations;

/// How often a tool repeats a failed request.
const TOOL_RETRIES: usize = 5;
/// How long the store may be silent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The progress of an upload cannot be observed, so it gets the time that it needs at this rate.
const MIN_BYTES_PER_SECOND: usize = 16 << 10;
/// About the size of a page of a listing, or of a bulk deletion.
const PAGE_BYTES: usize = 512 << 10;

/// A backup of one cluster: a continuous one, or a file.
///
/// ```no_run
/// use quorate::recovery::RestoreOptions;
/// use quorate_server::{Archive, Integrations, RestorePoint};
///
/// # async fn run() -> Result<(), quorate_server::ArchiveError> {
/// let archive = Archive::open("/backups/orders", Integrations::default())?;
/// let before_the_mistake = RestorePoint::Time(1_798_596_000_000);
/// let restored = archive.restore(before_the_mistake, "data", RestoreOptions::default()).await?;
/// println!("restored up to index {}", restored.index);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Archive {
    medium: Medium,
    /// The directory of an archive that this node uploads to, unless it is in a bucket.
    directory: Option<PathBuf>,
    /// How often a download that has stalled is repeated.
    retries: usize,
    /// The bytes that have been downloaded, and those that are expected.
    progress: watch::Sender<(u64, u64)>,
    /// The branch that a restore follows at a fork.
    pub(in crate::backup) branch: Option<String>,
}

#[derive(Clone)]
enum Medium {
    Store(Arc<dyn ObjectStore>),
    File(Arc<FileReader>),
}

impl Archive {
    /// Opens the archive at `url`: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`,
    /// `az://CONTAINER/PREFIX`, a directory or a backup file. Credentials and endpoints come from the
    /// environment variables of the provider, such as `AWS_ACCESS_KEY_ID` and `AWS_ENDPOINT_URL`.
    ///
    /// # Errors
    /// Fails if the URL or those variables are invalid, if a bucket needs a missing integration, or as
    /// [`open_file`](Self::open_file).
    pub fn open(url: &str, integrations: Integrations) -> Result<Archive> {
        let location = Location::parse(url)?;
        if let Location::Directory(path) = &location
            && !path.is_dir()
        {
            return Archive::open_file(path);
        }
        let store = location.connect(integrations.cloud_storage, TOOL_RETRIES)?;
        Ok(Archive { retries: TOOL_RETRIES, ..Archive::new(store) })
    }

    /// Opens a backup file, as `GET /v1/backup` returns it. This blocks while it reads the headers of the
    /// objects in the file.
    ///
    /// # Errors
    /// [`ArchiveError::File`] if it is absent, incomplete, or another kind of file.
    pub fn open_file(path: impl AsRef<Path>) -> Result<Archive> {
        Ok(Archive::on(Medium::File(FileReader::open(path.as_ref())?.into())))
    }

    pub(in crate::backup) fn new(store: Arc<dyn ObjectStore>) -> Archive {
        Archive::on(Medium::Store(store))
    }

    pub(in crate::backup) fn in_directory(self, directory: Option<PathBuf>) -> Archive {
        Archive { directory, ..self }
    }

    fn on(medium: Medium) -> Archive {
        Archive {
            medium,
            directory: None,
            retries: 0,
            progress: watch::Sender::default(),
            branch: None,
        }
    }

    /// Returns whether this is a backup file.
    pub fn is_file(&self) -> bool {
        matches!(self.medium, Medium::File(_))
    }

    fn store(&self) -> Result<&dyn ObjectStore> {
        match &self.medium {
            Medium::Store(store) => Ok(&**store),
            Medium::File(_) => Err(ArchiveError::InvalidUrl("it names a file".to_owned())),
        }
    }

    /// Chooses the history that a restore follows if the archive is forked. `branch` is that of one
    /// of the [ranges](super::RestorableRange::branch) that [`list`](Self::list) returns.
    #[must_use]
    pub fn with_branch(self, branch: impl Into<String>) -> Archive {
        Archive { branch: Some(branch.into()), ..self }
    }

    /// Returns how many bytes the running restore or verification has read, and how many it needs
    /// in all. Both start again if a restore falls back on another base.
    pub fn progress(&self) -> (u64, u64) {
        let (done, total) = *self.progress.borrow();
        (done.min(total), total)
    }

    pub(in crate::backup) fn expect_bytes(&self, total: u64) {
        self.progress.send_replace((0, total));
    }

    /// Reads an object. `None` if it does not exist.
    pub(in crate::backup) async fn get(&self, name: &str) -> Result<Option<Bytes>> {
        let object = match &self.medium {
            Medium::Store(_) => self.download_with_retries(name).await?,
            Medium::File(file) => Arc::clone(file).get(name).await?,
        };
        self.progress
            .send_modify(|(done, _)| *done += object.as_ref().map_or(0, Bytes::len) as u64);
        Ok(object)
    }

    async fn download_with_retries(&self, name: &str) -> Result<Option<Bytes>> {
        let mut stalls = 0;
        loop {
            match self.download(name).await {
                Ok(Ok(bytes)) => return Ok(Some(bytes)),
                Ok(Err(object_store::Error::NotFound { .. })) => return Ok(None),
                Ok(Err(error)) => return Err(error.into()),
                Err(timeout) if stalls == self.retries => return Err(timeout),
                Err(_) => stalls += 1,
            }
        }
    }

    /// The outer error is a timeout.
    async fn download(&self, name: &str) -> Result<object_store::Result<Bytes>> {
        let mut chunks = match in_time(0, self.store()?.get(&name.into())).await? {
            Ok(object) => object.into_stream(),
            Err(error) => return Ok(Err(error)),
        };
        let mut bytes = BytesMut::new();
        while let Some(chunk) = in_time(0, chunks.next()).await? {
            match chunk {
                Ok(chunk) => bytes.extend_from_slice(&chunk),
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Ok(bytes.freeze()))
    }

    /// Writes an object durably.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        in_time(bytes.len(), self.store()?.put(&name.into(), bytes.into())).await??;
        Ok(())
    }

    /// Writes an object unless it exists, as far as the store can tell. Some ignore the condition,
    /// some refuse it, and a retry can find its own write. So read the object to learn who has won.
    pub(super) async fn put_if_absent(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        let path = name.into();
        let put = self.store()?.put_opts(&path, bytes.clone().into(), PutMode::Create.into());
        if in_time(bytes.len(), put).await?.is_err() && self.get(name).await?.is_none() {
            self.put(name, bytes).await?;
        }
        Ok(())
    }

    /// Returns the names and the sizes of the objects in a directory.
    pub(super) async fn list_directory(&self, directory: &str) -> Result<BTreeMap<String, u64>> {
        if let Medium::File(file) = &self.medium {
            return Ok(file.list(directory));
        }
        let mut listing = self.store()?.list(Some(&directory.into()));
        let mut objects = BTreeMap::new();
        while let Some(object) = in_time(PAGE_BYTES, listing.try_next()).await?? {
            objects.insert(object.location.into(), object.size);
        }
        Ok(objects)
    }

    /// Returns the name of any object for which `counts` is true.
    pub(super) async fn find(&self, counts: impl Fn(&str) -> bool) -> Result<Option<String>> {
        let store = self.store()?;
        let top = in_time(PAGE_BYTES, store.list_with_delimiter(None)).await??;
        // A new file system has this directory, and only root may read it.
        let directories = top.common_prefixes.iter().filter(|it| it.as_ref() != "lost+found");
        let listings: Vec<_> = directories.map(|it| store.list(Some(it))).collect();
        for mut listing in [stream::iter(top.objects).map(Ok).boxed()].into_iter().chain(listings) {
            while let Some(object) = in_time(PAGE_BYTES, listing.try_next()).await?? {
                // The consoles of buckets create a folder as an empty object.
                if object.size > 0 && counts(object.location.as_ref()) {
                    return Ok(Some(object.location.into()));
                }
            }
        }
        Ok(None)
    }

    /// Deletes what uploads that were cut off have left behind, once it is `min_age` old. They may hold
    /// purged data. A bucket has no such remains, because each object is sent in one request.
    pub(in crate::backup) async fn delete_partial_uploads(&self, min_age: Duration) -> Result<()> {
        let Some(directory) = self.directory.clone() else { return Ok(()) };
        let delete = move || {
            let deleted = delete_staged_files(&directory, "", min_age);
            deleted.map_err(|error| {
                ArchiveError::Store(format!("cannot delete partial uploads: {error}"))
            })
        };
        in_time(PAGE_BYTES, blocking(delete)).await?
    }

    /// Pass only names that were listed. Garage 2.2 fails a bulk deletion that has any other.
    pub(in crate::backup) async fn delete(&self, names: Vec<String>) -> Result<()> {
        // The library would send many pages concurrently, and on a slow link none would arrive in
        // time.
        for page in names.chunks(1_000) {
            let paths: Vec<_> = page.iter().map(|name| Ok(name.as_str().into())).collect();
            let mut results = self.store()?.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = in_time(PAGE_BYTES, results.next()).await? {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }
}

/// object_store 0.14 writes an object to `NAME#NUMBER` first, and can neither list nor delete such
/// files. This visits `directory`, whose objects have names that start with `prefix`.
fn delete_staged_files(directory: &Path, prefix: &str, min_age: Duration) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let is_staged = (name.split_once('#'))
            .is_some_and(|(name, number)| is_archive_name(name) && number.parse::<u64>().is_ok());
        let result = if DIRECTORIES.contains(&name.as_str()) {
            delete_staged_files(&entry.path(), &format!("{name}/"), min_age)
        } else if is_staged {
            entry.metadata().and_then(|it| it.modified()).and_then(|modified| {
                let is_old = modified.elapsed().is_ok_and(|age| age >= min_age);
                if is_old { std::fs::remove_file(entry.path()) } else { Ok(()) }
            })
        } else {
            Ok(())
        };
        // A running upload may have renamed its file.
        if result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            return result;
        }
    }
    Ok(())
}

/// Waits for a step of a request that transfers about this many bytes.
pub(in crate::backup) async fn in_time<T>(
    bytes: usize,
    step: impl Future<Output = T>,
) -> Result<T> {
    let limit = IDLE_TIMEOUT + Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64);
    let result = tokio::time::timeout(limit, step).await;
    result.map_err(|_| ArchiveError::Store(format!("no response within {} s", limit.as_secs())))
}

/// The `Debug` of a store would show its access key.
impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_partial_uploads_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("log")).unwrap();
        let segment = format!("log/{}#1", ["000000000000001"; 5].join("-"));
        let files =
            ["head", "head#1", "log/ticket#42", &segment].map(|name| root.path().join(name));
        for file in &files {
            std::fs::write(file, "data").unwrap();
        }

        delete_staged_files(root.path(), "", Duration::from_secs(3_600)).unwrap();
        assert!(files.iter().all(|file| file.exists()));
        delete_staged_files(root.path(), "", Duration::ZERO).unwrap();
        assert_eq!(files.map(|file| file.exists()), [true, false, true, false]);
    }
}
