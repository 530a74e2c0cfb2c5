//! Looks for the faults that appear where two features of declared machines meet (ADR 26). This
//! crate is not published.
//!
//! One generator draws every key of a definition and every command. Each seed uses only a random
//! subset of them, because features crowd each other out: a run that deletes instances rarely has
//! an old one. That is *swarm testing* (Groce et al., ISSTA 2012).
//!
//! | Module | Contents |
//! |---|---|
//! | [`setup`] | what a seed chooses before its run: features, limits and the mix of commands |
//! | [`definitions`] | draws the versions of the machines |
//! | `edits` | changes the definitions a little while their instances run |
//! | [`commands`] | draws commands that suit the present state |
//! | [`coverage`] | counts each kind of command against each situation of its instance |
//! | `checked` | a registry that checks the invariants as it applies entries |
//! | `ledger` | checks what users want, whatever the rules are: no work is lost, repeated or stuck |
//! | `flow` | checks the limits, the order and the fairness of task queues |
//! | `turns` | checks that machines share the background work |
//! | `census` | compares counts, lists and histories with a scan |
//! | `clock` | checks the commands of the test clock |
//! | `dry_run` | compares deployments and bulk jobs with their dry runs |
//! | `twin` | a second registry, which differs in a way that must not change any result |
//! | [`abstentions`] | counts and limits how often a check cannot decide |
//! | [`run`] | runs a seed on one registry, without Raft |
//! | `recording` | a test that notices when `apply` changes without a new feature level |
//! | [`shrink`] | makes a failing run small enough to read |
//! | [`cluster`] | runs the same generator and checks in the simulator |
//!
//! See `docs/internals/testing.md` for the command line.

/// Fails with a rule and its evidence, unless the condition holds. The evidence must name the fault
/// before its first colon, because that part identifies a failure while it shrinks.
macro_rules! ensure {
    ($condition:expr, $rule:expr, $($evidence:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(quorate_sim::check::Violation::safety($rule, format!($($evidence)+)));
        }
    };
}

pub mod abstentions;
mod census;
mod checked;
mod clock;
pub mod cluster;
pub mod commands;
pub mod coverage;
pub mod definitions;
mod dry_run;
mod edits;
mod flow;
mod ledger;
#[cfg(test)]
mod recording;
pub mod run;
pub mod setup;
pub mod shrink;
mod turns;
mod twin;

use quorate_sim::rng::Rng;

/// Picks one of `items`, which must not be empty.
fn pick<T: Clone>(rng: &mut Rng, items: &[T]) -> T {
    rng.pick(items).expect("the list is not empty").clone()
}

/// `read` returns a page and the next cursor, or `None` if its machine does not exist.
fn all_pages<T>(read: impl Fn(Option<&str>) -> Option<(Vec<T>, Option<String>)>) -> Vec<T> {
    let mut all = Vec::new();
    let mut cursor = None;
    while let Some((page, next)) = read(cursor.as_deref()) {
        all.extend(page);
        if next.is_none() {
            break;
        }
        cursor = next;
    }
    all
}
