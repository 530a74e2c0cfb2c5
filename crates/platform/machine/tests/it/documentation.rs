//! Checks the examples in the reference pages on definitions.

use quorate_machine::{Format, Limits, parse};

use crate::apply::contexts::{create, driver};

fn reference_page(name: &str) -> String {
    let path = format!("{}/../../../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(path).unwrap()
}

/// The language and the content of each code block.
fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("\n```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap())
}

#[test]
fn documented_definitions_have_no_errors_or_warnings() {
    for name in [
        "machines.md",
        "statecharts.md",
        "deployments.md",
        "invocations.md",
        "tasks.md",
        "../guides/children.md",
        "../guides/messages.md",
        "streams.md",
    ] {
        let mut definitions = 0;
        for (language, text) in blocks(&reference_page(name)) {
            let checked = match language {
                "json" => parse(text, Format::Json),
                "toml" if text.starts_with("format") => parse(text, Format::Toml),
                // Short examples leave out the first three keys.
                "toml" => {
                    parse(&format!("format = 1\nmachine = 'm'\nversion = 1\n{text}"), Format::Toml)
                }
                _ => continue,
            };
            assert!(
                checked.errors.is_empty() && checked.warnings.is_empty(),
                "{name}\n{text}\n{checked:?}"
            );
            definitions += 1;
        }
        assert!(definitions > 0, "{name} lost its examples");
    }
}

#[test]
fn the_documented_invalid_definition_gives_the_errors_shown() {
    let page = reference_page("machines.md");
    let mut blocks = blocks(&page).skip_while(|(language, _)| *language != "toml error");
    let text = blocks.next().unwrap().1;
    let shown = blocks.next().unwrap().1;
    let errors = parse(text, Format::Toml).errors;
    let rendered: Vec<String> = errors.iter().map(|error| error.render("job.toml", text)).collect();
    assert_eq!(rendered.join("\n").trim_end(), shown);
}

/// Each example command in the rejection table of `docs/reference/machines.md` gives the documented
/// code and message.
#[test]
fn documented_rejections_are_accurate() {
    let page = reference_page("machines.md");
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
    let page = include_str!("../../../../../docs/reference/limits.md");
    let limits = Limits::default();
    assert_eq!(limits.max_definitions, 10_000);
    assert!(page.contains("10,000 definitions"));
}

#[test]
fn the_incident_machine_has_two_unreachable_dead_ends() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../testing/e2e/data/incident.toml");
    let checked = parse(&std::fs::read_to_string(path).unwrap(), Format::Toml);
    let definition = checked.definition.unwrap();
    let transitions: usize = definition
        .states()
        .map(|state| definition.allowed(&definition.configuration(state)).count())
        .sum();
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
