//! Suspended machines: those that an operator has suspended because their background work panics
//! (ADR 92), or all of them while a restored cluster is paused (ADR 107).
//!
//! All background work skips suspended machines. It also records which machine it is working for,
//! so that a panic can name the machine to suspend.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::definition::HOUSEKEEPING;
use serde::{Deserialize, Serialize};

use crate::error::Reason;

/// The metadata of suspensions. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Suspensions {
    /// The suspended machines, by name rather than id, because a machine's work can outlive it.
    machines: Arc<BTreeSet<String>>,
    /// Suspends housekeeping and all machines, including those that are defined meanwhile.
    pub(crate) is_cluster_paused: bool,
    /// The owner of the running work. It is `None` between entries, unless a panic has left it set.
    #[serde(skip)]
    running: Option<Owner>,
}

/// To whom a piece of background work belongs.
#[derive(Clone, Debug)]
pub(crate) enum Owner {
    Machine(Arc<str>),
    Housekeeping,
}

impl Suspensions {
    pub(crate) fn contains(&self, machine: &str) -> bool {
        self.is_cluster_paused || self.machines.contains(machine)
    }

    /// Fails if `machine` is suspended or the cluster is paused.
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

    /// Notes that work of `machine` begins. Pass the result to [`end_work`](Self::end_work).
    #[must_use]
    pub(crate) fn begin_work(&mut self, machine: &Arc<str>) -> Option<Owner> {
        self.running.replace(Owner::Machine(Arc::clone(machine)))
    }

    /// Like [`begin_work`](Self::begin_work), for work that belongs to no machine.
    #[must_use]
    pub(crate) fn begin_housekeeping(&mut self) -> Option<Owner> {
        self.running.replace(Owner::Housekeeping)
    }

    /// Restores the owner that was current before the matching `begin_work` or
    /// `begin_housekeeping`.
    pub(crate) fn end_work(&mut self, outer: Option<Owner>) {
        self.running = outer;
    }

    /// The name to suspend after a panic. `None` if no work was running, or it is already
    /// suspended.
    pub(crate) fn interrupted_work(&self) -> Option<&str> {
        let name = match self.running.as_ref()? {
            Owner::Machine(name) => name,
            Owner::Housekeeping => HOUSEKEEPING,
        };
        (!self.contains(name)).then_some(name)
    }
}
