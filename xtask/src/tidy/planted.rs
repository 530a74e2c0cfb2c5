//! Checks the planted bugs: deliberate bugs that test the simulator. Each bug must be at exactly one place in the code, and the
//! simulator's command `planted` must try it. Only the simulator may enable their cargo feature, and not by default.

use crate::tidy::{Finding, TextFile, Tree};

/// The source file that lists the deliberately planted bugs.
const LIST: &str = "crates/raft/src/planted.rs";
/// The source file of the simulator command that tries each planted bug.
const VERB: &str = "crates/sim/src/planted.rs";
/// The document that names the check or test that catches each planted bug.
const PAGE: &str = "docs/testing.md";
/// The only line of a manifest that may enable the cargo feature `planted`.
const FORWARD: &str = "planted = [\"quorate-raft/planted\"]";
/// The only line of a manifest that may declare the cargo feature `planted`.
const DECLARATION: &str = "planted = []";

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    let Some(list) = tree.get(LIST) else { return };
    for (line, bug) in bugs(list) {
        let places = tree.rust().filter(|(file, _)| file.path != LIST && file.path != VERB);
        let asked = format!("planted::is(Bug::{bug})");
        let count: usize = places.map(|(file, _)| file.text.matches(&asked).count()).sum();
        if count != 1 {
            let message =
                format!("`{asked}` is at {count} places: a planted bug belongs to exactly one place");
            findings.push(Finding::new(LIST, line, "planted", message));
        }
        let is_tried = tree.get(VERB).is_some_and(|verb| verb.text.contains(&format!("(Bug::{bug}, ")));
        if !is_tried {
            let message = format!("{VERB} does not plant `{bug}`: add it, to show that a check catches it");
            findings.push(Finding::new(LIST, line, "planted", message));
        }
        if tree.get(PAGE).is_some_and(|page| !page.text.contains(&format!("| `{bug}` |"))) {
            let message = format!("{PAGE} has no row for `{bug}`: add the rule or the test that catches it");
            findings.push(Finding::new(LIST, line, "planted", message));
        }
    }
    for file in tree.files.iter().filter(|file| file.path.ends_with("/Cargo.toml")) {
        for (place, line) in file.text.lines().enumerate() {
            let may_stand = match file.crate_name() {
                "raft" => line == DECLARATION,
                "sim" => line == FORWARD,
                _ => false,
            };
            if !line.starts_with('#') && line.contains("planted") && !may_stand {
                let message = "planted bugs never ship: only the feature of the simulator may enable them";
                findings.push(Finding::new(&file.path, place + 1, "planted", message));
            }
        }
    }
}

/// The variants of the enum `Bug` in the file `list`, each with its line number.
fn bugs(list: &TextFile) -> impl Iterator<Item = (usize, &str)> {
    let lines = list.text.lines().enumerate().skip_while(|(_, line)| !line.starts_with("pub enum Bug"));
    let body = lines.skip(1).take_while(|(_, line)| *line != "}");
    body.filter_map(|(place, line)| Some((place + 1, line.trim().strip_suffix(',')?)))
        .filter(|(_, name)| name.chars().all(char::is_alphanumeric))
}
