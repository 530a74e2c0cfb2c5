//! Short simulator runs with declared machines. CI runs many more with `quorate-verify sweep`.

use quorate_sim::runner::profile::{Profile, SECOND_US};
use quorate_sim::world::trace::TraceMode;
use quorate_verify::declared;

#[test]
fn declared_machines_match_their_models_under_faults() {
    let mut world =
        declared::world(1, Profile::standard(1).lasting(4 * SECOND_US), TraceMode::Keep);
    world.run().unwrap();
    for reply in [
        ", defined",
        ", created",
        ", moved to S",
        ", leased [l-",
        ", appended at ",
        "lease_lost",
        " committed, ",
        ", no_transition",
    ] {
        assert!(
            world.trace().lines().iter().any(|line| line.contains(reply)),
            "no reply contains {reply:?}"
        );
    }
}
