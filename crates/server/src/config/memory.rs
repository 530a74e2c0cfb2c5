//! Fits the default sizes of caches and buffers into the memory limit of a container.

use sysinfo::System;

use super::{LimitSettings, ServerConfig, StorageSettings};

/// The memory for which the defaults are meant, in bytes.
const DEFAULT_MEMORY_BYTES: u64 = 1 << 30;
/// Below this, the caches are a small part of what the process needs anyway.
const MIN_MEMORY_BYTES: u64 = 128 << 20;

/// The memory limit of this process's control group, or else the memory of the host, in bytes.
pub(crate) fn memory_limit() -> u64 {
    let mut system = System::new();
    system.refresh_memory();
    let limit = system.cgroup_limits().map_or(system.total_memory(), |it| it.total_memory);
    // Zero means that it is unknown.
    if limit == 0 { u64::MAX } else { limit }
}

impl ServerConfig {
    /// Scales down the sizes that have their defaults, in proportion to a limit below 1 GiB.
    pub(crate) fn fit_into(&mut self, memory_bytes: u64) {
        let memory_bytes = memory_bytes.clamp(MIN_MEMORY_BYTES, DEFAULT_MEMORY_BYTES);
        let scale = |bytes: u64| bytes * memory_bytes / DEFAULT_MEMORY_BYTES;
        let StorageSettings { cache_size, max_unsaved_bytes, .. } = StorageSettings::default();
        for (bytes, default) in [
            (&mut self.storage.cache_size, cache_size),
            (&mut self.storage.max_unsaved_bytes, max_unsaved_bytes),
        ] {
            if *bytes == default {
                *bytes = scale(default);
            }
        }
        let limits = &mut self.limits;
        if limits.max_http_bytes == LimitSettings::default().max_http_bytes {
            let scaled = usize::try_from(scale(limits.max_http_bytes as u64)).unwrap_or(usize::MAX);
            let least = limits.max_body_bytes.saturating_mul(4).min(limits.max_http_bytes);
            limits.max_http_bytes = scaled.max(least);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ServerConfig;

    #[test]
    fn only_default_sizes_follow_a_small_limit() {
        let sizes = |memory_bytes| {
            let mut config = ServerConfig::default();
            config.storage.max_unsaved_bytes = 200 << 20;
            config.fit_into(memory_bytes);
            config.validate().unwrap();
            let ServerConfig { storage, limits, .. } = config;
            [storage.cache_size, storage.max_unsaved_bytes, limits.max_http_bytes as u64]
                .map(|bytes| bytes >> 20)
        };
        assert_eq!(sizes(256 << 20), [32, 200, 64]);
        assert_eq!(sizes(u64::MAX), [128, 200, 256]);
    }
}
