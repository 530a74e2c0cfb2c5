//! Runs the `locks` example as a process and checks its output.

use std::process::Command;

#[test]
fn a_lease_ends_by_itself_and_the_next_owner_gets_the_lock() {
    let lines = include_str!("../../src/main.rs").lines().count();
    assert!(lines <= 100, "the example has {lines} lines");
    let run = Command::new(env!("CARGO_BIN_EXE_locks")).output().expect("the example starts");
    let said = String::from_utf8(run.stdout).expect("it prints text");
    let expected = "lock printer alice 60000: done\n\
                    lock printer bob 1000: printer is held by alice\n\
                    lock printer alice 1000: done\n\
                    alice is gone, and her lease ends by itself\n\
                    lock printer bob 1000: done\n";
    assert!(run.status.success() && said == expected, "{said}\n{}", String::from_utf8_lossy(&run.stderr));
}
