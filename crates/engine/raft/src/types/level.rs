//! The feature level: the versions of the rules by which nodes apply entries. It is replicated,
//! because during a rolling upgrade the binaries of two releases must apply each entry in the same
//! way.

use std::fmt;

/// A feature level: the version of the rules for applying entries. It consists of two numbers, one
/// for Quorate itself (the engine) and one for the application's state machine. An application can
/// upgrade either part without the other.
#[derive(Copy, Clone, PartialEq, Eq, Default, Hash, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Level {
    /// The version of the engine's own rules: sessions, keys, timers, and the form of snapshots.
    pub engine: u16,
    /// The version of the state machine's rules.
    pub machine: u16,
}

impl Level {
    /// The feature level of a new cluster.
    pub const FIRST: Level = Level { engine: 1, machine: 1 };
    /// The highest possible feature level. It includes all others.
    pub const MAX: Level = Level { engine: u16::MAX, machine: u16::MAX };

    /// The highest feature level that this binary supports. `machine` is the highest version of the
    /// state machine's rules that the application supports.
    pub fn supported_with(machine: u16) -> Level {
        Level { engine: MAX_ENGINE_LEVEL, machine }
    }

    /// Whether a binary that supports the feature level `self` also supports `other`. True if
    /// `self.engine >= other.engine` and `self.machine >= other.machine`.
    pub fn includes(self, other: Level) -> bool {
        other.engine <= self.engine && other.machine <= self.machine
    }

    /// The field-by-field maximum of two feature levels.
    #[must_use]
    pub fn pointwise_max(self, other: Level) -> Level {
        Level { engine: self.engine.max(other.engine), machine: self.machine.max(other.machine) }
    }

    /// The field-by-field minimum of two feature levels.
    #[must_use]
    pub fn pointwise_min(self, other: Level) -> Level {
        Level { engine: self.engine.min(other.engine), machine: self.machine.min(other.machine) }
    }

    /// Encodes the engine version, then the state machine version, each as a little-endian `u16`.
    pub fn to_bytes(self) -> [u8; 4] {
        (u32::from(self.engine) | u32::from(self.machine) << 16).to_le_bytes()
    }

    /// Decodes a feature level that `to_bytes` has encoded.
    pub fn from_bytes([a, b, c, d]: [u8; 4]) -> Level {
        Level { engine: u16::from_le_bytes([a, b]), machine: u16::from_le_bytes([c, d]) }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (engine {})", self.machine, self.engine)
    }
}

/// The newest version of Quorate's own rules for applying entries (`Level::engine`). A release that
/// changes these rules raises this version by one. That release must still follow the old rules
/// while the cluster uses an older version.
pub const MAX_ENGINE_LEVEL: u16 = 1;

/// The cluster is at a feature level that this binary does not support.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, thiserror::Error)]
#[error(
    "the cluster is at feature level {level}, but this binary supports at most {max_level}; start a newer binary (nothing is wrong with the disk)"
)]
pub struct LevelTooNew {
    /// The feature level of the cluster.
    pub level: Level,
    /// The highest feature level that this binary supports.
    pub max_level: Level,
}

impl LevelTooNew {
    /// Checks that a binary supports `level`, the feature level of a cluster or a snapshot.
    /// `max_level` is the highest feature level that the binary supports.
    ///
    /// # Errors
    /// If the binary does not support `level`.
    pub fn check(level: Level, max_level: Level) -> Result<(), LevelTooNew> {
        if max_level.includes(level) { Ok(()) } else { Err(LevelTooNew { level, max_level }) }
    }
}

#[cfg(test)]
mod tests {
    use super::Level;

    #[test]
    fn a_level_includes_another_only_if_both_parts_do() {
        let includes =
            |engine, machine| Level { engine: 2, machine: 2 }.includes(Level { engine, machine });
        assert!(includes(2, 2) && includes(1, 1));
        assert!(!includes(3, 1) && !includes(1, 3));
    }
}
