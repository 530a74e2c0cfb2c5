//! Tests of the diagrams of machines.

use quorate_definition::diagram::{Counts, mermaid, svg};
use quorate_definition::parse;

fn picture(text: &str) -> String {
    let definition = parse(text, quorate_definition::Format::Toml).definition.unwrap();
    svg(&definition, &Counts::from([("Paid".to_owned(), 12)]))
}

/// Regression test: in the diagram of a machine with many transitions, the arrows overlapped.
#[test]
fn many_arrows_are_shown_as_a_table() {
    let few = "format = 1\nmachine = \"order\"\nversion = 1\ninitial = \"New\"\n[states.New]\non.pay = \"Paid\"\n[states.Paid]\non.undo = \"New\"\n";
    let drawn = picture(few);
    assert!(
        drawn.contains("Paid (12)") && drawn.contains(">pay<") && !drawn.contains("<circle"),
        "{drawn}"
    );
    let mut many = "format = 1\nmachine = \"all\"\nversion = 1\ninitial = \"S0\"\n".to_owned();
    for from in 0..9 {
        many.push_str(&format!("[states.S{from}]\n"));
        for to in from..9 {
            many.push_str(&format!(
                "on.from{from}to{to} = {{ target = \"S{to}\", reenter = true }}\n"
            ));
        }
    }
    let drawn = picture(&many);
    assert_eq!(drawn.matches("<circle").count(), 45, "{drawn}");
    let place = |way: &str| {
        let point = drawn
            .split("<circle ")
            .find(|point| point.contains(&format!("<title>{way}</title>")))
            .unwrap();
        let number = |name: &str| point.split(name).nth(1)?.split('"').next()?.parse::<u32>().ok();
        (number("cx=\"").unwrap(), number("cy=\"").unwrap())
    };
    let (first, last) = (place("from0to0"), place("from0to8"));
    assert!(
        first.0 < last.0 && first.1 == last.1,
        "a row is the state from which a way leads: {first:?} {last:?}"
    );
}

/// Regression test: a `#` was escaped twice, and became `#35#59;`.
#[test]
fn mermaid_metacharacters_are_escaped_once() {
    let text = "format = 1\nmachine = \"order\"\nversion = 1\ninitial = \"New\"\n[context]\nname = { type = \"string\", default = \"\" }\n[states.New]\non.pay = { target = \"Paid\", guard = \"ctx.name == '#1;'\" }\n[states.Paid]\ntype = \"final\"\n";
    let definition = parse(text, quorate_definition::Format::Toml).definition.unwrap();
    let drawn = mermaid(&definition, &Counts::new());
    assert!(drawn.contains("pay if ctx.name == '#35;1#59;'"), "{drawn}");
}
