//! Authentication: who sent a request, and which roles they have.
//!
//! A server without certificates lets every client do everything. Otherwise each request needs a
//! *principal*: the holder of a client certificate or of a bearer token. The role checks themselves
//! are in the operations of [`crate::service`].
//!
//! - `authenticator`: resolves credentials against the replicated table of principals
//! - `oidc`: the roles of users, from the tokens of an OpenID provider
//! - `caller`: an authenticated principal, and the request ids that belong to it
//! - `audit`: the rate-limited audit log

mod audit;
mod authenticator;
mod caller;
pub(crate) mod oidc;

pub(crate) use audit::{AuditEntry, AuditLog};
pub(crate) use authenticator::{Authenticator, observed_registry};
pub(crate) use caller::Caller;
