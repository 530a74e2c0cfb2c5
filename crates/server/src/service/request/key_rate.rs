//! Slows down writes with idempotency keys to the rate at which the cluster can keep their keys.
//!
//! If the cluster has to evict a key that is less than 30 seconds old, it can no longer tell a new
//! write from a retry, and fails both with `request_id_expired` (ADR 24). One application whose calls
//! share requests is fast enough for that. A delay is much better than an unknown outcome.

use std::num::NonZeroU32;

use governor::{DefaultDirectRateLimiter, Quota};

use crate::net::quota::{ClientId, FairSemaphore};

/// The table has 524,288 keys (`docs/reference/limits.md`). The burst and this rate take 32 seconds to
/// fill it.
const KEYS_PER_SECOND: NonZeroU32 = NonZeroU32::new(14_336).unwrap();
const BURST: NonZeroU32 = NonZeroU32::new(65_536).unwrap();

pub(in crate::service) struct KeyRate {
    limiter: DefaultDirectRateLimiter,
    /// Clients take turns, so that a busy one hardly delays the others.
    turn: FairSemaphore,
}

impl KeyRate {
    pub(in crate::service) fn new() -> KeyRate {
        let quota = Quota::per_second(KEYS_PER_SECOND).allow_burst(BURST);
        KeyRate { limiter: DefaultDirectRateLimiter::direct(quota), turn: FairSemaphore::new(1) }
    }

    /// Waits until `client` may use this many keys.
    pub(in crate::service) async fn admit(&self, client: &ClientId, keys: usize) {
        let Some(keys) = NonZeroU32::new(keys.try_into().unwrap_or(u32::MAX)) else { return };
        let _turn = self.turn.acquire(client.clone()).await;
        // It fails only for more than the burst.
        let _ = self.limiter.until_n_ready(keys.min(BURST)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use serde_json::json;

    use super::{BURST, ClientId, KEYS_PER_SECOND};
    use crate::tests::support::{Cluster, batch, post};

    #[tokio::test]
    async fn keys_beyond_the_burst_take_their_time() {
        let rate = super::KeyRate::new();
        let started = Instant::now();
        rate.admit(&ClientId::Anonymous, BURST.get() as usize).await;
        rate.admit(&ClientId::Anonymous, KEYS_PER_SECOND.get() as usize / 4).await;
        assert!(started.elapsed() >= Duration::from_millis(240));
    }

    #[tokio::test]
    async fn only_writes_with_keys_wait_for_their_turn() {
        let cluster = Cluster::one().await;
        let turn = cluster.service().key_rate.turn.acquire(ClientId::Anonymous).await;
        let keyed = cluster
            .run_batch(0, batch(&[json!({ "machine": "lifecycle", "id": "2", "key": "a" })]));
        let others = async {
            let single = post("/v1/machines/lifecycle/instances?timeout=200ms", "{}");
            cluster.fails(single.header("Idempotency-Key", "b"), 429, "overloaded").await;
            cluster.create("lifecycle", "1").await;
            assert_eq!(cluster.get("/v1/machines/lifecycle/count").await.1["total"], 1);
            drop(turn);
        };
        assert_eq!(tokio::join!(keyed, others).0[0]["outcome"], "created");
    }
}
