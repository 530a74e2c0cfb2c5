//! The bug patches stay in step with the source. `quorate-verify bugs` checks that they compile and
//! are caught.

use quorate_verify::bugs::{self, BugPatch};

const HEADER: &str = "Bug: b\nSource: s\nCheck: c\nSeeds: 1 2\n\n--- a/f.rs\n+++ b/f.rs\n";

#[test]
fn all_patches_apply_together() {
    let patches = bugs::read_all().unwrap();
    assert!(patches.len() >= 20, "only {} patches", patches.len());
    bugs::apply_all(&patches).unwrap();
}

#[test]
fn a_hunk_must_match_exactly_once_at_any_line() {
    let patch =
        BugPatch::parse("p", &format!("{HEADER}@@ -90,2 +90,2 @@\n a\n-b\n+c BUG\n")).unwrap();
    let patched = patch.apply("b\n  a\n  b\n").unwrap();
    assert!(patched.starts_with("b\na\nc (") && patched.contains("bug == \"p\""), "{patched}");
    assert!(patch.apply("a\nx\n").unwrap_err().to_string().contains("0 matches"));
    assert!(patch.apply("a\nb\na\nb\n").unwrap_err().to_string().contains("2 matches"));
}

#[test]
fn an_incomplete_patch_is_rejected() {
    let error = |text: &str| BugPatch::parse("p", text).unwrap_err().to_string();
    let diff = "@@ -1 +1 @@\n-a\n+BUG\n";
    assert_eq!(error(&(HEADER.replace("Check: c\n", "") + diff)), "missing field Check");
    assert_eq!(
        error(&format!("Explore: --nodes 1\n{HEADER}{diff}")),
        "missing field Explore-Check"
    );
    assert_eq!(error(HEADER), "the diff has no hunks");
    assert_eq!(
        error(&format!("{HEADER}@@ -1 +1 @@\n-a\n+b\n")),
        "the mistake must depend on `BUG`"
    );
}
