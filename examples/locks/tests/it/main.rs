//! Runs the `locks` example and checks its output.

use std::process::Command;

#[test]
fn lease_expires_across_a_failover_and_the_next_owner_gets_the_lock() {
    let output = Command::new(env!("CARGO_BIN_EXE_locks")).output().expect("the example starts");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), include_str!("expected.txt"));
}
