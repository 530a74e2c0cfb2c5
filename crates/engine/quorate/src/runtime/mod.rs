//! The threads of a running node.
//!
//! [`start`] lets a node [`identify`] itself, assembles it and hands it to the [`supervisor`]. The
//! [`event_loop`] owns the replica: it feeds it the [`event`]s from its inbox and passes blocking work
//! to the [`workers`]. [`shared_loop`] decides on which thread it does so. An initial member with an empty
//! data directory goes through [`bootstrap`] first, and a node with data of an earlier level through
//! [`upgrade`].

mod appeal;
mod bootstrap;
mod clock;
mod comparison;
pub(crate) mod event;
mod event_loop;
pub(crate) mod executor;
mod identify;
mod inbox_budget;
mod logging;
mod maintenance;
pub(crate) mod proposals;
mod receiver;
mod shared_loop;
pub(crate) mod start;
pub(crate) mod state_dir;
mod storage;
mod supervisor;
mod tickets;
pub(crate) mod upgrade;
pub(crate) mod waiters;
pub(crate) mod workers;
