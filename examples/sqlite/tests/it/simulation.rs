//! The bank in the simulator. For a long run, set `SQLITE_SEEDS=200`.

use quorate::Json;
use quorate_sim::{Rng, Simulation};
use sqlite::{Bank, Payment};

fn random_payment(rng: &mut Rng) -> Json<Payment> {
    let from = rng.chance(700).then(|| rng.below(10).to_string());
    let cents = u32::try_from(rng.below(100)).expect("the amount is small");
    Json(Payment { from, to: rng.below(10).to_string(), cents })
}

#[test]
fn nodes_agree_through_crashes_and_lost_disks() {
    let seeds = std::env::var("SQLITE_SEEDS").map_or(4, |text| text.parse().expect("a number"));
    Simulation::new(Bank::default, random_payment).seeds(1..=seeds).check();
}
