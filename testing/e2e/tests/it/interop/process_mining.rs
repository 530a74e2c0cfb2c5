//! The export of a replayed log, read by pm4py.

use quorate_e2e::{data, quorate};

use super::tools::{python, run, script};

#[test]
#[ignore = "needs pm4py"]
fn pm4py_finds_the_steps_and_waiting_times_of_the_replayed_log() {
    let log = data("incidents-sample.csv");
    run(python().arg(script("process_mining.py")).arg(quorate().unwrap()).arg(log));
}
