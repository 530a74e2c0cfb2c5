//! The version of everything that a node stores or sends to its peers.

/// The format version of data directories, backups and the peer protocol.
///
/// Until the first release, a build reads only its own version, and refuses any other before it
/// changes a file or accepts a connection. Raise it after any change that an earlier build would
/// misread: to a file, a message, a stored record, or what `apply` does. One number covers all
/// layers, so that the header of the first file already tells whether the store behind it is
/// readable. See `docs/reference/compatibility.md`.
pub const FORMAT_VERSION: u8 = 10;
