//! What an entry has changed, in terms that waiting requests can subscribe to.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A part of the state whose changes a [`StateObserver`](crate::StateObserver) is told about.
///
/// It is a hash, so two topics can collide. That causes only a needless look at the state, as does
/// a change that was rolled back.
///
/// ```
/// use quorate_machine::Topic;
///
/// assert_ne!(Topic::instance("order", "1"), Topic::streams("order", "1"));
/// ```
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Topic(u64);

impl Topic {
    /// Any event of the feed.
    pub const FEED: Topic = Topic(0);
    /// Any event about an incident.
    pub const INCIDENTS: Topic = Topic(1);

    /// The events of a machine and of its instances.
    pub fn machine(machine: &str) -> Topic {
        Topic(2).within(machine)
    }

    /// The events of an instance.
    pub fn instance(machine: &str, id: &str) -> Topic {
        Topic::machine(machine).within(id)
    }

    /// The events of an instance, except for its creation in, and transitions into, a state that is not
    /// final.
    pub fn outcome(machine: &str, id: &str) -> Topic {
        Topic(6).within(machine).within(id)
    }

    /// The records and the ends of the streams of an instance.
    pub fn streams(machine: &str, id: &str) -> Topic {
        Topic(3).within(machine).within(id)
    }

    /// Whatever may raise [`View::startable_tasks`](crate::View::startable_tasks) for a machine, or
    /// make it fail.
    pub fn tasks(machine: &str) -> Topic {
        Topic(4).within(machine)
    }

    /// The results of [`View::cancelled_leases`](crate::View::cancelled_leases) for a machine.
    pub fn cancellations(machine: &str) -> Topic {
        Topic(5).within(machine)
    }

    fn within(self, name: &str) -> Topic {
        Topic(xxh3_64_with_seed(name.as_bytes(), self.0))
    }
}
