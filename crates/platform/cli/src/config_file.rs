//! The JSON files in the user's configuration directory, usually `~/.config/quorate`.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use etcetera::BaseStrategy as _;
use quorate_api::status_codes::Exit;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::CliError;

/// A file that is open for changes. No other command can change it until this value is dropped.
pub(crate) struct ConfigFile<T> {
    pub(crate) content: T,
    directory: PathBuf,
    name: &'static str,
    _lock: File,
}

impl<T: Default + Serialize + DeserializeOwned> ConfigFile<T> {
    pub(crate) fn lock(name: &'static str) -> Result<ConfigFile<T>, CliError> {
        let directory =
            directory().ok_or_else(|| CliError::new(Exit::Error, "you have no home directory"))?;
        let lock = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            let lock = File::open(&directory)?;
            lock.lock().map(|()| lock)
        };
        let lock = lock().map_err(|error| CliError::file(&directory, "lock", &error))?;
        Ok(ConfigFile { content: read(name)?, directory, name, _lock: lock })
    }

    /// Replaces the file atomically.
    pub(crate) fn save(&self) -> Result<(), CliError> {
        let path = self.directory.join(self.name);
        let write = || {
            // Only its owner can read a temporary file.
            let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
            file.write_all(&serde_json::to_vec_pretty(&self.content)?)?;
            file.as_file().sync_all()?;
            file.persist(&path).map(drop).map_err(io::Error::from)
        };
        write().map_err(|error| CliError::file(&path, "write", &error))
    }
}

/// Reads a file without a lock. Returns the default if it does not exist.
pub(crate) fn read<T: Default + DeserializeOwned>(name: &str) -> Result<T, CliError> {
    let Some(path) = find(name) else { return Ok(T::default()) };
    let content = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    content.map_err(|error| CliError::file(&path, "read", &error))
}

/// Returns the path of a file if it exists.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    Some(directory()?.join(name)).filter(|path| path.exists())
}

fn directory() -> Option<PathBuf> {
    Some(etcetera::choose_base_strategy().ok()?.config_dir().join("quorate"))
}
