//! The version of everything that a node stores or sends to its peers.

/// The format version of data directories, backups and the peer protocol.
///
/// A build refuses a version that it does not read before it changes a file or accepts a
/// connection. One number covers all layers, so that the header of the first file already tells
/// whether the store behind it is readable. See `docs/internals/changing-formats.md` before you
/// raise it.
pub const FORMAT_VERSION: u8 = 30;
