//! Runs the `kv` example and checks its output.

use std::process::Command;

#[test]
fn each_node_restarts_from_its_checkpoint_with_all_writes() {
    let output = Command::new(env!("CARGO_BIN_EXE_kv")).output().expect("the example starts");
    assert!(output.status.success(), "{output:?}");
    let lines = "has restarted from a checkpoint: true\n  user/1 = Some(\"1\")\n  user/2 = None\n";
    let expected = [1, 2, 3].map(|id| format!("n{id} {lines}")).concat();
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}
