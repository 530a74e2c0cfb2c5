//! The format version, which every file has in its header.

use quorate_raft::types::{FIRST_FORMAT, FORMAT_VERSION};

use crate::error::LogError;

/// The version of all files but a `NODE` with a baseline.
pub(crate) const FIRST: u32 = FIRST_FORMAT as u32;

/// The version of a `NODE` with a baseline. It also locks release 0.2.0 out of the directory.
pub(crate) const WITH_BASELINE: u32 = 31;

/// Checks the version in the header of `file`. Verify the header's checksum first, so that a
/// damaged version is reported as damage.
pub(crate) fn check(file: &str, found: u32) -> Result<(), LogError> {
    let max = FORMAT_VERSION.into();
    if found < FIRST {
        Err(LogError::OlderFormat { file: file.to_owned(), found, min: FIRST })
    } else if found > max {
        Err(LogError::NewerFormat { file: file.to_owned(), found, max })
    } else {
        Ok(())
    }
}
