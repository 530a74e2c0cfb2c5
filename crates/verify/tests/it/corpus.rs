//! Tests of the corpus of runs that once failed: each run passes now and has a description, and an invalid file gives a helpful error.

use std::path::Path;

use quorate_sim::runner::outcome::{RunOutcome, run_to_end};
use quorate_sim::world::trace::TraceMode;
use quorate_verify::corpus::{self, CorpusEntry};
use quorate_verify::run_config::RunConfig;

const STORY: &str = "story:\nA node forgot its vote when it lost its power,\nbecause the vote was never written. It is written now.\n";

/// Parses `text` as the file of a saved regression run, and checks the result. `expected` holds the bug description in that file (`Ok`), or a part of
/// the error message (`Err`).
fn check(text: &str, expected: Result<&str, &str>) {
    let entry = CorpusEntry::parse(Path::new("corpus/seed-7.txt"), text);
    let read = entry.and_then(|entry| entry.lacks().map_or(Ok(entry.story), Err));
    match (read, expected) {
        (Ok(story), Ok(expected)) => assert_eq!(story, expected),
        (Err(what), Err(words)) => assert!(what.contains(words), "{text}: {what}"),
        (read, expected) => panic!("{text}: {read:?} instead of {expected:?}"),
    }
}

#[test]
fn runs_that_once_failed_hold_and_have_their_stories() {
    for entry in corpus::read(&corpus::default_directory()).expect("the corpus can be read") {
        if let Some(what) = entry.lacks() {
            panic!("{what}");
        }
        let outcome = run_to_end(&mut entry.config.world(TraceMode::Off));
        assert_eq!(outcome.exit_code(), 0, "{}: {}", entry.path.display(), outcome.describe());
    }
}

#[test]
fn a_page_without_a_story_says_how_to_tell_it() {
    check(
        &format!("run --seed 7\nbroke safety: x\ncommit c\ndate d\n\n{STORY}"),
        Ok(
            "A node forgot its vote when it lost its power, because the vote was never written. It is written now.",
        ),
    );
    check("run --seed 7\n", Err("corpus/seed-7.txt has no story"));
    check("run --seed 7\nstory:\n# Look at it.\nmended\n", Err("what mended it"));
    check("run --seed 7 --nodes 3\nstory:\n", Err("replay --seed 7 --nodes 3"));
}

#[test]
fn a_page_that_is_none_names_its_line() {
    check(STORY, Err("needs a line `run --seed S`"));
    check("run --seed 7\nrun --seed 8\n", Err("corpus/seed-7.txt:2: a page has one run"));
    check("run --seed 7 --loud\n", Err("corpus/seed-7.txt:1: --loud"));
    check("seed 7\n", Err("corpus/seed-7.txt:1: a page has the lines"));
}

#[test]
fn the_page_of_a_new_failure_lacks_only_its_story() {
    let config = RunConfig::parse("--seed 7 --standard --until 1.5s").expect("a recipe");
    let outcome = RunOutcome::Panicked("assertion: one\nof two lines".into());
    let text = corpus::new_entry(&config, &outcome, "abc", "2026-11-21");
    check(&text, Err("has no story"));
    let entry = CorpusEntry::parse(Path::new("x"), &text).expect("a new page can be read");
    assert_eq!(entry.config, config);
    assert!(text.contains("broke panic: assertion: one\ncommit abc\ndate 2026-11-21\n"), "{text}");
    assert_eq!(corpus::file_name(&config), "seed-7-standard-until-1.5s.txt");
}

#[test]
fn days_have_their_dates() {
    let dates = [0, 59, 365, 789, 11_016, 20_778].map(corpus::date);
    assert_eq!(dates, ["1970-01-01", "1970-03-01", "1971-01-01", "1972-02-29", "2000-02-29", "2026-11-21"]);
}
