//! Client connections and the resources that they share.
//!
//! - `connection`: the memory and the open requests of one connection
//! - `connection_limit`: the number of connections, and which one to evict
//! - `quota`: fair shares of limited resources

pub(crate) mod connection;
pub(crate) mod connection_limit;
pub(crate) mod quota;
