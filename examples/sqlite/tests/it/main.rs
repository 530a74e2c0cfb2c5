//! Tests the example, and with it the library's support for a database of one's own.

mod cluster;
mod kills;
mod releases;
mod simulation;

use quorate::Json;
use sqlite::Payment;

fn deposit(to: &str, cents: u32) -> Json<Payment> {
    Json(Payment { from: None, to: to.into(), cents })
}

#[test]
fn the_program_prints_what_the_guide_shows() {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_sqlite")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let block = format!("```text\n{}```", String::from_utf8(output.stdout).unwrap());
    assert!(include_str!("../../../../docs/library/database.md").contains(&block), "{block}");
}
