//! Checks the examples in `docs/reference/machines.md`. The valid definitions must be accepted. The invalid
//! examples must produce the error messages that the document shows.

use quorate_machine::{Format, Limits, parse};

use crate::apply::contexts::{create, driver};

#[test]
fn documented_definitions_and_errors_are_accurate() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/machines.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (mut accepted, mut refused, mut last_fault) = (0, 0, String::new());
    for block in page.split("\n```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').unwrap();
        let text = format!("{text}\n");
        match language {
            "toml" | "json" => {
                let format = if language == "toml" { Format::Toml } else { Format::Json };
                let checked = parse(&text, format);
                assert!(
                    checked.errors.is_empty() && checked.warnings.is_empty(),
                    "{text}\n{checked:?}"
                );
                accepted += 1;
            }
            "toml error" => {
                let errors = parse(&text, Format::Toml).errors;
                let summary: Vec<String> =
                    errors.iter().map(|error| error.render("job.toml", &text)).collect();
                last_fault = summary.join("\n");
            }
            "text" => {
                assert_eq!(text, last_fault);
                refused += 1;
            }
            "sh" => {}
            other => panic!("a block of {other:?} is not checked"),
        }
    }
    assert_eq!((accepted, refused), (5, 1));
}

/// The blocks of `docs/reference/statecharts.md` are definitions without their first three keys.
#[test]
fn documented_statecharts_are_valid() {
    let page = include_str!("../../../../docs/reference/statecharts.md");
    let blocks: Vec<_> =
        page.split("```toml\n").skip(1).map(|it| it.split_once("```").unwrap().0).collect();
    assert_eq!(blocks.len(), 7);
    for block in blocks {
        let checked =
            parse(&format!("format = 1\nmachine = 'm'\nversion = 1\n{block}"), Format::Toml);
        assert!(checked.errors.is_empty() && checked.warnings.is_empty(), "{block}\n{checked:?}");
    }
}

/// Each example command in the rejection table of `docs/reference/machines.md` gives the documented code and
/// message.
#[test]
fn documented_rejections_are_accurate() {
    let page = include_str!("../../../../docs/reference/machines.md");
    let mut driver = driver();
    for id in ["41", "42"] {
        create(&mut driver, id, r#"{"customer":"c1","amount":30}"#);
    }
    driver.line("propose order/41 cancel");
    let mut tried = 0;
    for row in page.lines() {
        let cells: Vec<&str> = row.split(" | ").collect();
        let [code, example, message] = cells[..] else { continue };
        let Some(command) = example.strip_prefix("`quorate ") else { continue };
        let command = command.trim_end_matches(['`', '\'']).replace(" --data '", " data=");
        let summary = driver.line(&command.replace(" --expect-revision ", " rev="));
        let expected =
            format!("{}: {}", code.trim_matches(['|', ' ', '`']), message.trim_end_matches(" |"));
        assert!(summary.starts_with(&expected), "{example} returns\n{summary}\n{expected}");
        tried += 1;
    }
    assert_eq!(tried, 9, "the page lost its examples");
}

/// `docs/reference/limits.md` must state the maximum number of definitions.
#[test]
fn documented_limits_are_accurate() {
    let page = include_str!("../../../../docs/reference/limits.md");
    let limits = Limits::default();
    assert_eq!(limits.max_definitions, 10_000);
    assert!(page.contains("10,000 definitions"));
}

#[test]
fn the_incident_machine_has_two_unreachable_dead_ends() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../e2e/data/incident.toml");
    let checked = parse(&std::fs::read_to_string(path).unwrap(), Format::Toml);
    let definition = checked.definition.unwrap();
    let transitions: usize =
        definition.states().map(|state| definition.allowed(state).count()).sum();
    assert_eq!((definition.state_count(), transitions), (14, 51));
    let warnings: Vec<&str> =
        checked.warnings.iter().map(|warning| warning.message.as_str()).collect();
    let expected = [
        "state \"Completed_Cancelled\" is unreachable from \"New\"",
        "state \"Completed_Cancelled\" has no outgoing transitions but is not final",
        "state \"Unmatched_Unmatched\" is unreachable from \"New\"",
        "state \"Unmatched_Unmatched\" has no outgoing transitions but is not final",
    ];
    assert_eq!(warnings, expected);
}
