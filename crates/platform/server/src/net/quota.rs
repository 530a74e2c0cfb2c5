//! Fair shares of the resources that all clients use: memory, open requests, pending proposals, and
//! permits for expensive work.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use foldhash::HashMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The unit among which resources are shared.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum ClientId {
    /// All unauthenticated clients. They count as one client, however many addresses they have.
    Anonymous,
    /// A source address, on a server without TLS or for a user who signs in.
    Address(IpAddr),
    /// The holder of a token or a certificate.
    Principal(Arc<str>),
}

/// A limited resource. A client gets more of it only if at least as much as the client already
/// holds stays free. So one client gets about half, a second one half of the rest, and so on.
/// Nothing is reserved for idle clients, and a newcomer finds capacity without any preemption.
#[derive(Debug)]
pub(crate) struct Quota {
    capacity: usize,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    /// Invariant: no value is zero.
    by_client: HashMap<ClientId, usize>,
}

/// A part of a [`Quota`]. It is released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    quota: Arc<Quota>,
    client: ClientId,
    amount: usize,
}

/// A semaphore that serves waiting clients in turn, however many requests each of them has queued.
/// One client gets at most half of the permits.
#[derive(Debug)]
pub(crate) struct FairSemaphore {
    shared: Arc<Semaphore>,
    permits_per_client: usize,
    /// Only a request that holds one of its client's permits queues for `shared`.
    by_client: Mutex<HashMap<ClientId, Weak<Semaphore>>>,
}

/// A permit of a [`FairSemaphore`]. It is released on drop.
#[derive(Debug)]
pub(crate) struct FairPermit {
    _permits: [OwnedSemaphorePermit; 2],
}

impl ClientId {
    /// The client at `address`. An IPv6 host usually controls a whole /64, so that counts as one
    /// address.
    pub(crate) fn from_address(address: IpAddr) -> ClientId {
        ClientId::Address(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

impl Quota {
    pub(crate) fn new(capacity: usize) -> Arc<Quota> {
        Arc::new(Quota { capacity, usage: Mutex::default() })
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// The amount that all clients hold.
    pub(crate) fn used(&self) -> usize {
        self.usage().total
    }

    /// An empty permit, which can grow.
    pub(crate) fn permit(self: &Arc<Self>, client: ClientId) -> Permit {
        Permit { quota: Arc::clone(self), client, amount: 0 }
    }

    /// Acquires `amount`, unless that exceeds the client's share.
    pub(crate) fn acquire(self: &Arc<Self>, client: ClientId, amount: usize) -> Option<Permit> {
        let mut permit = self.permit(client);
        permit.grow(amount, 0).then_some(permit)
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        // No update can panic halfway, so a poisoned lock is safe to use.
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Usage {
    fn add(&mut self, client: &ClientId, amount: usize) {
        self.total += amount;
        *self.by_client.entry(client.clone()).or_default() += amount;
    }
}

impl Permit {
    /// Acquires `amount` more, if the client's usage and `headroom` stay free afterwards.
    #[must_use]
    pub(crate) fn grow(&mut self, amount: usize, headroom: usize) -> bool {
        if amount == 0 {
            return true;
        }
        let mut usage = self.quota.usage();
        let held = usage.by_client.get(&self.client).copied().unwrap_or(0);
        let free = self.quota.capacity.saturating_sub(usage.total);
        if held.saturating_add(headroom).saturating_add(amount) > free {
            return false;
        }
        usage.add(&self.client, amount);
        self.amount += amount;
        true
    }

    /// Acquires `amount` more, even beyond the client's share and the capacity.
    pub(crate) fn overdraw(&mut self, amount: usize) {
        self.quota.usage().add(&self.client, amount);
        self.amount += amount;
    }

    pub(crate) fn amount(&self) -> usize {
        self.amount
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut usage = self.quota.usage();
        usage.total -= self.amount;
        if let Some(held) = usage.by_client.get_mut(&self.client) {
            *held -= self.amount;
            if *held == 0 {
                usage.by_client.remove(&self.client);
            }
        }
    }
}

impl FairSemaphore {
    pub(crate) fn new(permits: usize) -> Self {
        let shared = Arc::new(Semaphore::new(permits));
        FairSemaphore {
            shared,
            permits_per_client: permits.div_ceil(2),
            by_client: Mutex::default(),
        }
    }

    pub(crate) async fn acquire(&self, client: ClientId) -> FairPermit {
        let own = {
            let mut by_client = self.by_client.lock().unwrap_or_else(PoisonError::into_inner);
            by_client.retain(|_, semaphore| semaphore.strong_count() > 0);
            let entry = by_client.entry(client).or_default();
            let own = entry
                .upgrade()
                .unwrap_or_else(|| Arc::new(Semaphore::new(self.permits_per_client)));
            *entry = Arc::downgrade(&own);
            own
        };
        let own = own.acquire_owned().await.expect("the semaphore is never closed");
        let shared =
            Arc::clone(&self.shared).acquire_owned().await.expect("the semaphore is never closed");
        FairPermit { _permits: [shared, own] }
    }
}

impl FairPermit {
    /// Runs `work` and then releases the permit.
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        work()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::{ClientId, FairSemaphore, Quota};

    fn client(name: &str) -> ClientId {
        ClientId::Principal(name.into())
    }

    #[test]
    fn each_greedy_client_gets_half_of_what_is_left() {
        let quota = Quota::new(64);
        let take_all =
            |name| std::iter::from_fn(|| quota.acquire(client(name), 1)).collect::<Vec<_>>();
        let permits = ["ann", "bob", "cy"].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [32, 16, 8]);
        drop(permits);
        assert!(quota.usage().by_client.is_empty());
        assert!(quota.acquire(client("ann"), 64).is_some());
    }

    #[test]
    fn an_ipv6_network_is_one_client() {
        let at = |address: &str| ClientId::from_address(address.parse().unwrap());
        assert_eq!(at("2001:db8::1"), at("2001:db8::2"));
        assert_ne!(at("2001:db8::1"), at("2001:db8:0:1::1"));
        assert_eq!(at("::ffff:10.0.0.1"), at("10.0.0.1"));
        assert_ne!(at("::ffff:10.0.0.1"), at("::ffff:10.0.0.2"));
    }

    #[tokio::test]
    async fn a_long_queue_of_one_client_delays_another_by_one_turn() {
        let semaphore = FairSemaphore::new(1);
        let order = Mutex::new(Vec::new());
        let work = async |name| {
            let _permit = semaphore.acquire(client(name)).await;
            tokio::task::yield_now().await;
            order.lock().unwrap().push(name);
        };
        tokio::join!(work("ann"), work("ann"), work("ann"), work("bob"));
        assert_eq!(*order.lock().unwrap(), ["ann", "bob", "ann", "ann"]);
    }

    #[tokio::test]
    async fn a_client_without_permits_takes_no_memory() {
        let semaphore = FairSemaphore::new(2);
        drop(semaphore.acquire(client("ann")).await);
        let _permit = semaphore.acquire(client("bob")).await;
        assert_eq!(Vec::from_iter(semaphore.by_client.lock().unwrap().keys()), [&client("bob")]);
    }
}
