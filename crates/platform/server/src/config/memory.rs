//! Divides `limits.memory` among the caches and buffers of a node (ADR 23).

use sysinfo::System;

use super::{ConfigError, LimitSettings};

/// The default of `limits.memory` wherever that much is available, in bytes.
const DEFAULT_MEMORY_BYTES: u64 = 1 << 30;
/// The default of `limits.memory` in a program that the server shares the host with, in bytes.
pub(crate) const EMBEDDED_MEMORY_BYTES: u64 = 256 << 20;
/// Below this, the caches are a small part of what the process needs anyway.
const MIN_USEFUL_MEMORY_BYTES: u64 = 128 << 20;
/// A smaller number was surely meant as MiB or GiB.
const MIN_PLAUSIBLE_MEMORY_BYTES: u64 = 32 << 10;
/// Leaves room for the largest page of a list, however small the bodies of requests are.
const MIN_HTTP_BYTES: usize = 8 << 20;
/// The most that the library accepts for a leader's uncommitted entries.
const MAX_QUEUE_BYTES: usize = 256 << 20;

impl LimitSettings {
    /// Sets `memory`, if it is unset, from the limit of this process's control group or the memory
    /// of the host. Call it only in a program that does nothing but run the server.
    pub fn detect_memory(&mut self) {
        let bytes = *self.memory.get_or_insert_with(|| {
            let mut system = System::new();
            system.refresh_memory();
            // Zero means that it is unknown, as in a sandbox that hides /proc/meminfo. Asking for
            // the limits would then panic in sysinfo 0.38.
            if system.total_memory() == 0 {
                return DEFAULT_MEMORY_BYTES;
            }
            let bytes = system.cgroup_limits().map_or(system.total_memory(), |it| it.total_memory);
            bytes.clamp(MIN_USEFUL_MEMORY_BYTES, DEFAULT_MEMORY_BYTES)
        });
        if bytes < MIN_USEFUL_MEMORY_BYTES {
            tracing::warn!(bytes, "limits.memory is below 128MiB, which is slow and saves little");
        }
    }

    /// Refuses a `memory` that seems to have been written without its unit.
    pub(super) fn check_memory_unit(&self) -> Result<(), ConfigError> {
        match self.memory {
            Some(bytes) if bytes < MIN_PLAUSIBLE_MEMORY_BYTES => Err(ConfigError::new(
                "limits.memory",
                format!("{bytes} bytes is too little; give a size with a unit, such as \"512MiB\""),
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// The share for caching instances, indexes and events.
    pub(crate) fn cache_bytes(&self) -> u64 {
        self.memory_bytes() / 8
    }

    /// The share for changes that no checkpoint has saved yet. With half of its default, a
    /// checkpoint would come before 100,000 busy instances have each changed once, and would write
    /// every change.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        (self.memory_bytes() / 32 * 3).max(1)
    }

    /// The share for requests in progress and unread responses. One connection gets about a third
    /// of it, and the largest body must fit in that.
    pub(crate) fn http_bytes(&self) -> usize {
        let share = usize::try_from(self.memory_bytes() / 4).unwrap_or(usize::MAX);
        share.max(self.max_body_bytes.saturating_mul(4)).max(MIN_HTTP_BYTES)
    }

    /// The share of each place where commands wait: the inbox, the pending proposals, the
    /// uncommitted entries and the window of the log.
    pub(crate) fn queue_bytes(&self) -> usize {
        let share = usize::try_from(self.memory_bytes() / 16).unwrap_or(usize::MAX);
        share.max(self.max_command_bytes.saturating_mul(4)).min(MAX_QUEUE_BYTES)
    }

    /// Whether the largest body raises the share for requests to no more than its default.
    pub(super) fn largest_body_fits(&self) -> bool {
        self.http_bytes() as u64 <= self.memory_bytes().max(DEFAULT_MEMORY_BYTES) / 4
    }

    fn memory_bytes(&self) -> u64 {
        self.memory.unwrap_or(DEFAULT_MEMORY_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use crate::ServerConfig;

    #[test]
    fn any_amount_of_memory_gives_valid_shares() {
        for (memory_mib, shares_mib) in [
            (0, [0, 0, 8, 4]),
            (256, [32, 24, 64, 16]),
            (1_024, [128, 96, 256, 64]),
            (16_384, [2_048, 1_536, 4_096, 256]),
        ] {
            let mut config = ServerConfig::default();
            config.limits.memory = Some(memory_mib << 20);
            config.limits.max_body_bytes = 1 << 20;
            config.limits.detect_memory();
            config.validate().unwrap();
            let shares = [
                config.limits.cache_bytes(),
                config.limits.unsaved_bytes(),
                config.limits.http_bytes() as u64,
                config.limits.queue_bytes() as u64,
            ];
            assert_eq!(shares.map(|bytes| bytes >> 20), shares_mib);
        }
    }
}
