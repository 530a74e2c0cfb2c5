//! Two releases of a bank, and the test of the upgrade. See `docs/guides/second-release.md`.

use std::collections::HashMap;

use quorate::{Context, Json, SerdeStateMachine};
use quorate_sim::{Rng, Simulation};
use serde::{Deserialize, Serialize};

mod first {
    use super::*;

    #[derive(Debug, Serialize, Deserialize)]
    pub(super) struct Deposit {
        account: u64,
        cents: u64,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(super) struct Bank {
        balances: HashMap<u64, u64>,
    }

    impl SerdeStateMachine for Bank {
        type Command = Json<Deposit>;
        type Reply = u64;

        fn apply(&mut self, _: &Context, Json(deposit): Json<Deposit>) -> u64 {
            let balance = self.balances.entry(deposit.account).or_default();
            *balance = balance.saturating_add(deposit.cents);
            *balance
        }
    }

    pub(super) fn random_deposit(rng: &mut Rng) -> Json<Deposit> {
        Json(Deposit { account: rng.below(5), cents: rng.below(100) })
    }
}

mod second {
    use super::*;

    #[derive(Debug, Serialize, Deserialize)]
    pub(super) struct Deposit {
        account: u64,
        cents: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(super) struct Bank {
        balances: HashMap<u64, u64>,
        #[serde(default)]
        notes: HashMap<u64, String>,
    }

    impl SerdeStateMachine for Bank {
        type Command = Json<Deposit>;
        type Reply = u64;

        fn max_feature_level(&self) -> u16 {
            2
        }

        fn apply(&mut self, context: &Context, Json(deposit): Json<Deposit>) -> u64 {
            if context.level >= 2
                && let Some(note) = deposit.note
            {
                self.notes.insert(deposit.account, note);
            }
            let balance = self.balances.entry(deposit.account).or_default();
            *balance = balance.saturating_add(deposit.cents);
            *balance
        }
    }

    pub(super) fn random_deposit(rng: &mut Rng) -> Json<Deposit> {
        let note = (rng.below(2) == 0).then(|| format!("invoice {}", rng.below(100)));
        Json(Deposit { account: rng.below(5), cents: rng.below(100), note })
    }
}

#[test]
fn the_second_release_can_replace_the_first() {
    let old = Simulation::new(first::Bank::default, first::random_deposit);
    let new = Simulation::new(second::Bank::default, second::random_deposit);
    old.upgrade_to(new).seeds(1..=2).check();
}
