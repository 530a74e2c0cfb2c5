//! Limits the number of client connections, and chooses which one to evict at the limit.
//!
//! A node stops if it cannot open its next log segment, so clients must never use up the file
//! descriptors of the process.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::quota::ClientId;
use crate::config::ConfigError;

/// The open client connections.
#[derive(Debug)]
pub(crate) struct ConnectionLimit {
    capacity: usize,
    permits: Arc<Semaphore>,
    /// By sequence number, so the oldest connection comes first.
    open: Mutex<BTreeMap<u64, Arc<Occupant>>>,
}

/// An accepted connection.
#[derive(Debug)]
pub(crate) struct Occupant {
    pub(crate) source: ClientId,
    /// Set after the TLS handshake.
    pub(crate) connection: OnceLock<Arc<Connection>>,
    /// Cancelled when the connection is evicted.
    pub(crate) evicted: CancellationToken,
}

impl Occupant {
    pub(crate) fn new(source: ClientId) -> Occupant {
        Occupant { source, connection: OnceLock::new(), evicted: CancellationToken::new() }
    }
}

/// The right to keep one socket open. Drop it only after the socket.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limit: Arc<ConnectionLimit>,
    number: u64,
    pub(crate) occupant: Arc<Occupant>,
    _permit: OwnedSemaphorePermit,
}

/// The connections of one client, oldest first. Each has its number and, if it is idle, the time
/// since when.
type Group = Vec<(u64, Option<Instant>)>;

impl ConnectionLimit {
    pub(crate) fn new(capacity: usize) -> Arc<ConnectionLimit> {
        let permits = Arc::new(Semaphore::new(capacity));
        Arc::new(ConnectionLimit { capacity, permits, open: Mutex::default() })
    }

    /// Admits the `number`th connection, which comes from `address`. At the limit, evicts another
    /// connection and waits until it is closed. Returns `None` if none may be evicted.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        number: u64,
        address: IpAddr,
    ) -> Option<ConnectionPermit> {
        let source = ClientId::from_address(address);
        let permit = match Arc::clone(&self.permits).try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                self.evict_for(&source)?;
                Arc::clone(&self.permits).acquire_owned().await.ok()?
            }
        };
        let occupant = Arc::new(Occupant::new(source));
        self.open().insert(number, Arc::clone(&occupant));
        Some(ConnectionPermit { limit: Arc::clone(self), number, occupant, _permit: permit })
    }

    fn evict_for(&self, newcomer: &ClientId) -> Option<()> {
        let open = self.open();
        if open.len() < self.capacity {
            // A connection has just closed, and is about to release its permit.
            return Some(());
        }
        let mut anonymous = HashMap::<_, Group>::new();
        let mut known = HashMap::<_, Group>::new();
        for (number, occupant) in open.iter() {
            let connection = occupant.connection.get();
            let group =
                match connection.map_or(ClientId::Anonymous, |connection| connection.client()) {
                    ClientId::Anonymous => anonymous.entry(occupant.source.clone()),
                    client @ (ClientId::Address(_) | ClientId::Principal(_)) => known.entry(client),
                };
            group
                .or_default()
                .push((*number, connection.and_then(|connection| connection.idle_since())));
        }
        let victim = choose_victim(self.capacity, &anonymous, &known, newcomer)?;
        open.get(&victim).map(|occupant| occupant.evicted.cancel())
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Occupant>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limit.open().remove(&self.number);
    }
}

/// Chooses the connection to close. `anonymous` has the connections that have not authenticated
/// (without TLS: that have sent no request), by address.
///
/// Every connection starts anonymous, so these keep an eighth of the capacity: otherwise newcomers
/// would evict each other during their handshakes. Beyond that share they evict only each other.
fn choose_victim(
    capacity: usize,
    anonymous: &HashMap<ClientId, Group>,
    known: &HashMap<ClientId, Group>,
    newcomer: &ClientId,
) -> Option<u64> {
    let busiest_address =
        anonymous.values().max_by_key(|group| (group.len(), std::cmp::Reverse(group[0].0)));
    let oldest_anonymous = busiest_address.map(|group| group[0].0);
    if anonymous.values().map(Vec::len).sum::<usize>() >= capacity.div_ceil(8) {
        return oldest_anonymous;
    }
    let longest_idle =
        |group: &Group| group.iter().filter_map(|(number, idle)| Some(((*idle)?, *number))).min();
    let idle = known.values().filter_map(|group| Some((group.len(), longest_idle(group)?.1))).max();
    let newest_of_greedy = || {
        let (client, group) = known.iter().max_by_key(|(_, group)| group.len())?;
        let is_greedy = client != newcomer && group.len() > (capacity / 4).max(1);
        group.last().filter(|_| is_greedy).map(|(number, _)| *number)
    };
    idle.map(|(_, number)| number).or_else(newest_of_greedy).or(oldest_anonymous)
}

/// Returns how many client connections the limit on open files allows beside the reserve, at most
/// `wanted`.
pub(crate) fn connection_capacity(wanted: usize) -> Result<usize, ConfigError> {
    let limit = rlimit::Resource::NOFILE.get_soft().map_err(|error| {
        ConfigError::other(format!("cannot read the limit on open files: {error}"))
    })?;
    let available = usize::try_from(limit).unwrap_or(usize::MAX).saturating_sub(RESERVED_FILES);
    let needed = RESERVED_FILES.saturating_add(wanted);
    if available == 0 {
        return Err(ConfigError::other(format!(
            "the limit on open files is {limit}, but a node reserves {RESERVED_FILES} for its log and peers; raise it to {needed} \
             (`ulimit -n`, or LimitNOFILE with systemd)"
        )));
    }
    if available < wanted {
        tracing::warn!(
            "the limit on open files ({limit}) allows only {available} client connections; limits.max_connections needs a limit of {needed}"
        );
    }
    Ok(available.min(wanted))
}

/// The file descriptors that client connections leave free: 193 for the peer port, 65 for
/// connections that are being refused, and the rest for outgoing peer connections,
/// the log, snapshots and the runtime.
const RESERVED_FILES: usize = 512;

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::ops::Range;
    use std::time::Instant;

    use super::{ClientId, Group, choose_victim};

    fn at(host: u8) -> ClientId {
        ClientId::from_address([10, 0, 0, host].into())
    }

    /// Groups of busy connections, by host.
    fn busy(groups: &[(u8, Range<u64>)]) -> HashMap<ClientId, Group> {
        let group = |numbers: &Range<u64>| numbers.clone().map(|number| (number, None)).collect();
        groups.iter().map(|(host, numbers)| (at(*host), group(numbers))).collect()
    }

    /// Threat: a client locks others out with unfinished TLS handshakes.
    #[test]
    fn a_flood_from_one_address_does_not_evict_the_handshake_of_another() {
        let anonymous = busy(&[(1, 10..11), (2, 11..16)]);
        let known = busy(&[(3, 0..10)]);
        assert_eq!(choose_victim(16, &anonymous, &known, &at(2)), Some(11));
    }

    #[test]
    fn idle_connections_go_before_busy_ones_and_only_a_greedy_client_loses_a_busy_one() {
        let none = busy(&[]);
        let mut known = busy(&[(1, 0..12), (2, 12..16)]);
        assert_eq!(choose_victim(16, &none, &known, &at(3)), Some(11));
        assert_eq!(choose_victim(16, &none, &known, &at(1)), None, "it would only displace itself");
        known.get_mut(&at(2)).unwrap()[1].1 = Some(Instant::now());
        assert_eq!(choose_victim(16, &none, &known, &at(3)), Some(13));
        let even = busy(&[(1, 0..4), (2, 4..8), (3, 8..12), (4, 12..16)]);
        assert_eq!(choose_victim(16, &none, &even, &at(5)), None);
    }
}
