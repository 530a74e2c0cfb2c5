//! Two releases of a bank, and the test of the upgrade. See `docs/library/upgrades.md`.

use std::collections::HashMap;

use quorate::testing::TestCluster;
use quorate::{BoxError, Context, Json, ProposeError, SerdeStateMachine};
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

        fn required_level(Json(deposit): &Json<Deposit>) -> u16 {
            if deposit.note.is_some() { 2 } else { 1 }
        }

        fn apply(&mut self, _: &Context, Json(deposit): Json<Deposit>) -> u64 {
            if let Some(note) = deposit.note {
                self.notes.insert(deposit.account, note);
            }
            let balance = self.balances.entry(deposit.account).or_default();
            *balance = balance.saturating_add(deposit.cents);
            *balance
        }
    }

    #[tokio::test]
    async fn a_note_is_refused_while_it_would_not_be_stored() -> Result<(), BoxError> {
        let mut cluster = TestCluster::new(1, Bank::default)?;
        cluster.config_mut().auto_raise_feature_level = false;
        let node = cluster.start_all().await?.remove(0);
        let with_note = |note| Json(Deposit { account: 1, cents: 5, note });
        let early = node.propose(with_note(Some("rent".into()))).await;
        assert_eq!(early, Err(ProposeError::LevelTooLow { required: 2, level: 1 }));
        assert_eq!(node.propose(with_note(None)).await?, 5);

        node.raise_feature_level(2).await?;
        assert_eq!(node.propose(with_note(Some("rent".into()))).await?, 10);
        Ok(())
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
