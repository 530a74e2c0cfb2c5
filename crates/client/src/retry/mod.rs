//! The parts of the retry loop in `client`: the backoff `policy`, a circuit `breaker` per endpoint, and the hedged attempts that are `in_flight`.

pub(crate) mod breaker;
pub(crate) mod in_flight;
pub(crate) mod policy;
