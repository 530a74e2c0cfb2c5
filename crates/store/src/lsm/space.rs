//! The reserve, and the estimate of garbage. Losing either file does no harm.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::version::Version;

const RESERVE_FILE: &str = "reserve";
const MIN_RESERVE_BYTES: u64 = 256 << 10;
const MAX_RESERVE_BYTES: u64 = 256 << 20;
const GARBAGE_FILE: &str = "garbage";

pub(super) fn available_bytes(directory: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(directory)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Sets space aside for committing and compacting deletions after the disk has filled up.
pub(super) fn grow_reserve(directory: &Path, version: &Version) -> io::Result<()> {
    let path = directory.join(RESERVE_FILE);
    let bytes = version.table_bytes.clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES).next_power_of_two();
    let is_large_enough = fs::metadata(&path).is_ok_and(|file| file.len() >= bytes);
    if !is_large_enough && available_bytes(directory)? >= 4 * bytes {
        rustix::fs::fallocate(File::create(path)?, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
    }
    Ok(())
}

pub(super) fn release_reserve(directory: &Path) {
    let _ = fs::remove_file(directory.join(RESERVE_FILE));
}

pub(super) fn load_garbage_bytes(directory: &Path) -> u64 {
    let text = fs::read_to_string(directory.join(GARBAGE_FILE));
    text.ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub(super) fn save_garbage_bytes(directory: &Path, bytes: u64) {
    use std::os::unix::fs::FileExt;
    // Overwriting in place needs no new space, and ext4 does not flush it as it does a truncation.
    let mut options = File::options();
    let file = options.write(true).create(true).open(directory.join(GARBAGE_FILE));
    let _ = file.and_then(|file| file.write_all_at(format!("{bytes:020}").as_bytes(), 0));
}
