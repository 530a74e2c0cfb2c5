//! Leases on jobs: which are valid in the reference model, and which a client still uses.

use std::collections::{BTreeMap, VecDeque};

use quorate_machine::{Command, Lease, ProposeCommand, Reply};
use quorate_sim::check::Violation;
use quorate_sim::rng::Rng;

/// How many leases a client keeps. Most of them have ended.
const MAX_HELD: usize = 3;

/// The one valid lease of each job. The model rejects every other, so a node that lets two workers
/// hold a job differs from it.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    valid: BTreeMap<String, Lease>,
    newest: Option<Lease>,
}

impl Leases {
    /// Records the leases in a reply that the model has confirmed.
    pub(super) fn grant(&mut self, reply: &Reply) -> Result<(), Violation> {
        let Reply::Taken(taken) = reply else { return Ok(()) };
        for job in &taken.instances {
            if self.newest.replace(job.lease).is_some_and(|last| last.0.log >= job.lease.0.log) {
                return Err(Violation::safety("a lease never repeats", format!("{job:?}")));
            }
            self.valid.insert(job.id.clone(), job.lease);
        }
        Ok(())
    }

    pub(super) fn end(&mut self, id: &str) {
        self.valid.remove(id);
    }

    pub(super) fn check(&self, proposal: &ProposeCommand) -> Result<(), &'static str> {
        let is_valid = |lease| self.valid.get(&proposal.id) == Some(&lease);
        if proposal.expect.lease.is_none_or(is_valid) { Ok(()) } else { Err("lease_lost") }
    }
}

/// The last leases that a client has got, with the ids of their jobs.
#[derive(Debug, Default)]
pub(super) struct Held(VecDeque<(String, Lease)>);

impl Held {
    pub(super) fn on_reply(&mut self, reply: &Reply) {
        if let Reply::Taken(taken) = reply {
            self.0.extend(taken.instances.iter().map(|job| (job.id.clone(), job.lease)));
            self.0.drain(..self.0.len().saturating_sub(MAX_HELD));
        }
    }

    /// Turns some proposals into those of a worker, whether or not its lease has ended.
    pub(super) fn fence(&mut self, command: &mut Command, rng: &mut Rng) {
        if let Command::Transact(steps) = command {
            steps.iter_mut().for_each(|step| self.fence(step, rng));
        } else if let Command::Propose(proposal) = command
            && rng.chance(500)
            && let Some((id, lease)) = rng.pick(self.0.make_contiguous())
        {
            (proposal.id, proposal.expect.lease) = (id.clone(), Some(*lease));
        }
    }
}
