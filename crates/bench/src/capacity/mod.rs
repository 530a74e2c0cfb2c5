//! Memory use and pauses with a large state or a long log.

pub(crate) mod machine;
pub(crate) mod replies;
pub(crate) mod soak;
