//! Chooses the endpoint for the next attempt: the leader if known, otherwise round robin, skipping
//! endpoints that have failed.

use std::time::Duration;

use crate::endpoint::Endpoint;
use crate::error::ConfigError;
use crate::retry::breaker::{Breaker, BreakerPolicy};

/// How long an unresponsive endpoint is tried last. Every call that tries a paused node first pays
/// the hedging delay.
const AVOID_TIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Balancer {
    all: Vec<(Endpoint, Breaker)>,
    /// The endpoint that receives the next call, as an index into `all`.
    preferred: Option<usize>,
    /// The position of the next endpoint in round-robin order.
    next: usize,
    /// For each endpoint, the time until which it is the last choice because it failed to respond.
    avoided_until: Vec<Duration>,
}

impl Balancer {
    pub(crate) fn new(
        endpoints: Vec<Endpoint>,
        policy: &BreakerPolicy,
    ) -> Result<Balancer, ConfigError> {
        if endpoints.is_empty() {
            return Err(ConfigError::NoEndpoints);
        }
        let avoided_until = vec![Duration::ZERO; endpoints.len()];
        let all = endpoints
            .into_iter()
            .map(|endpoint| (endpoint, Breaker::new(policy.clone())))
            .collect();
        Ok(Balancer { all, preferred: None, next: 0, avoided_until })
    }

    pub(crate) fn get(&self, position: usize) -> &Endpoint {
        &self.all[position].0
    }

    /// All endpoints except `authority` (`HOST:PORT`), with their positions.
    pub(crate) fn others(&self, authority: &str) -> Vec<(usize, Endpoint)> {
        let all = self.all.iter().map(|(endpoint, _)| endpoint.clone()).enumerate();
        all.filter(|(_, endpoint)| endpoint.authority() != authority).collect()
    }

    /// Chooses the endpoint for a call at `now`: the preferred one, or the next one in turn.
    /// Endpoints in `tried` and endpoints with an open circuit breaker are skipped, and those that
    /// failed recently come last. `None` if no endpoint is left.
    pub(crate) fn choose(&mut self, now: Duration, tried: &[bool]) -> Option<usize> {
        let open = |position: usize, all: &[(Endpoint, Breaker)]| {
            !tried.get(position).copied().unwrap_or(false) && all[position].1.admits(now)
        };
        let in_turn = (0..self.all.len()).map(|step| (self.next + step) % self.all.len());
        let candidates =
            self.preferred.into_iter().chain(in_turn).filter(|position| open(*position, &self.all));
        let chosen = candidates.min_by_key(|position| now < self.avoided_until[*position])?;
        if self.preferred != Some(chosen) {
            self.next = (chosen + 1) % self.all.len();
        }
        self.all[chosen].1.enter(now).then_some(chosen)
    }

    /// Records any response, even an error. This closes the endpoint's breaker.
    pub(crate) fn on_response(&mut self, position: usize) {
        self.all[position].1.on_success();
        self.avoided_until[position] = Duration::ZERO;
    }

    /// Records a connection error or timeout.
    pub(crate) fn on_failure(&mut self, position: usize, now: Duration) {
        self.all[position].1.on_failure(now);
        self.avoided_until[position] = now + AVOID_TIME;
        if self.preferred == Some(position) {
            self.preferred = None;
        }
    }

    /// Sends the next calls to this endpoint (`HOST:PORT`) if it is in the list, until it fails or
    /// refuses a call.
    pub(crate) fn prefer(&mut self, authority: &str) {
        self.preferred =
            self.all.iter().position(|(endpoint, _)| endpoint.authority() == authority);
    }

    /// Sends the next calls to the endpoint at this position, until it fails or refuses a call.
    pub(crate) fn prefer_at(&mut self, position: usize) {
        self.preferred = Some(position);
    }

    /// Records that the node is unavailable or not the leader, so it is no longer preferred.
    pub(crate) fn on_refusal(&mut self, position: usize) {
        if self.preferred == Some(position) {
            self.preferred = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a test script on the endpoints `a`, `b` and `c`. One failure opens an endpoint's
    /// circuit breaker. The step `a` asserts that `a` is chosen next, and `-` that none is.
    /// `fail:a`, `prefer:a` and `refuse:a` call the matching method for `a`.
    fn check(script: &str) {
        let policy = BreakerPolicy::new()
            .with_max_failures(1)
            .with_open_time(Duration::from_secs(1), Duration::from_secs(1));
        let list = Endpoint::parse_list("a:1,b:1,c:1").expect("three endpoints");
        let mut endpoints = Balancer::new(list, &policy).expect("not empty");
        let position = |name: &str| {
            ["a", "b", "c"].iter().position(|known| *known == name).expect("a, b or c")
        };
        for step in script.split_whitespace() {
            match step.split_once(':') {
                None => {
                    let chosen = endpoints.choose(Duration::ZERO, &[]);
                    let name = chosen.map_or("-", |at| ["a", "b", "c"][at]);
                    assert_eq!(name, step, "in {script}");
                }
                Some(("fail", name)) => endpoints.on_failure(position(name), Duration::ZERO),
                Some(("refuse", name)) => endpoints.on_refusal(position(name)),
                Some(("prefer", name)) => endpoints.prefer(&format!("{name}:1")),
                Some(_) => panic!("unknown step {step}"),
            }
        }
    }

    #[test]
    fn round_robin_without_a_preference() {
        check("a b c a");
    }

    #[test]
    fn skips_failed_endpoints() {
        check("fail:b a c a fail:a c c fail:c -");
    }

    #[test]
    fn keeps_the_preferred_endpoint_until_it_fails_or_refuses() {
        check("prefer:b b b fail:b a c a prefer:c c refuse:c c a");
    }

    #[test]
    fn only_an_endpoint_of_the_list_is_preferred() {
        check("prefer:x a b c");
    }
}
