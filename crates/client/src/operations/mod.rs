//! The API operations with the types of the wire, grouped by resource. Those that have a builder in
//! `request` are methods of [`Raw`], and the others of [`Client`]. `options` has their parameters.

mod access;
pub(crate) mod backup;
pub(crate) mod batch;
mod bulk;
mod cluster;
pub(crate) mod instances;
mod machines;
pub(crate) mod options;
pub(crate) mod pipeline;
mod storage;
pub(crate) mod take;
pub(crate) mod wait;
pub(crate) mod watch;
mod webhooks;

use crate::client::Client;

/// The operations on machines and instances as the HTTP API has them, for tools and gateways.
///
/// They use the types in [`api`](crate::api), return single pages, and **return a rejection as an
/// outcome, not as an error**. They retry like all others.
///
/// # Examples
///
/// ```no_run
/// use quorate_client::api::proposal::Propose;
/// use quorate_client::{Client, ClientError, WriteOptions};
///
/// # async fn example(client: Client) -> Result<(), ClientError> {
/// let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
/// let response = client.raw().propose("lifecycle", "7", &start, &WriteOptions::default()).await?;
/// println!("{}", response.outcome.label());
/// # Ok(())
/// # }
/// ```
#[derive(Copy, Clone, Debug)]
pub struct Raw<'a>(&'a Client);

impl Client {
    /// Returns the operations that use the types of the wire.
    pub fn raw(&self) -> Raw<'_> {
        Raw(self)
    }
}
