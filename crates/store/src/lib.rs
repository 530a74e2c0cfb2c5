//! An embedded key-value store for state machines that keep their state on disk.
