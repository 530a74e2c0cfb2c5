//! Tracks suspended machines. An operator suspends a machine whose background work panics (ADR 11)
//! or runs away. All machines count as suspended while a restored cluster is paused (ADR 21).
//!
//! All background work skips suspended machines. It also records which machine it is working for,
//! so that a panic can name the machine to suspend.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::definition::HOUSEKEEPING;
use serde::{Deserialize, Serialize};

use crate::error::Reason;

/// The set of suspended machines, and the owner of the running background work. Cheap to clone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Suspensions {
    /// The suspended machines, by name rather than id, because a machine's work can outlive it.
    machines: Arc<BTreeSet<String>>,
    /// Whether all background work is suspended, even that of machines defined during the pause.
    pub(crate) is_cluster_paused: bool,
    /// The owner of the running background work. `None` between log entries, except after a panic.
    #[serde(skip)]
    running: Option<Owner>,
}

/// The owner of a piece of background work: a machine, or `Housekeeping` if it belongs to none.
#[derive(Clone, Debug)]
pub(crate) enum Owner {
    Machine(Arc<str>),
    Housekeeping,
}

impl Suspensions {
    pub(crate) fn contains(&self, machine: &str) -> bool {
        self.is_cluster_paused || self.machines.contains(machine)
    }

    pub(crate) fn check_running(&self, machine: &str) -> Result<(), Reason> {
        if self.is_cluster_paused {
            Err(Reason::ClusterPaused)
        } else if self.machines.contains(machine) {
            Err(Reason::MachineSuspended)
        } else {
            Ok(())
        }
    }

    pub(crate) fn machines(&self) -> impl Iterator<Item = &str> {
        self.machines.iter().map(String::as_str)
    }

    pub(crate) fn suspend(&mut self, machine: &str) {
        Arc::make_mut(&mut self.machines).insert(machine.to_owned());
    }

    /// Resumes a machine, and returns whether it was suspended.
    pub(crate) fn resume(&mut self, machine: &str) -> bool {
        Arc::make_mut(&mut self.machines).remove(machine)
    }

    /// Marks `machine` as the owner of the running background work, so that a panic can be
    /// attributed to it. Pass the result to [`end_work`](Self::end_work).
    #[must_use]
    pub(crate) fn begin_work(&mut self, machine: &Arc<str>) -> Option<Owner> {
        self.running.replace(Owner::Machine(Arc::clone(machine)))
    }

    /// Like [`begin_work`](Self::begin_work), for work that belongs to no machine.
    #[must_use]
    pub(crate) fn begin_housekeeping(&mut self) -> Option<Owner> {
        self.running.replace(Owner::Housekeeping)
    }

    /// Ends a piece of background work, and restores `outer` as the owner of the running work.
    pub(crate) fn end_work(&mut self, outer: Option<Owner>) {
        self.running = outer;
    }

    /// After a panic, returns the name of the machine (or housekeeping) whose work was running.
    /// Returns `None` if no background work was running, or if its owner is already suspended.
    pub(crate) fn interrupted_work(&self) -> Option<&str> {
        let name = match self.running.as_ref()? {
            Owner::Machine(name) => name,
            Owner::Housekeeping => HOUSEKEEPING,
        };
        (!self.contains(name)).then_some(name)
    }
}
