//! The footprint of a definition is an upper bound for its memory, whatever it consists of.

use quorate_definition::{Definition, Format, parse};

fn repeat(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|number| line(number) + "\n").collect()
}

/// Threat: a `definer` fills the nodes' memory with definitions that are large once compiled.
#[test]
fn the_footprint_covers_what_a_definition_allocates() {
    let negations = format!("[{}].size() > 0", vec!["!!!!!!!!!!!!!!!!true"; 100].join(","));
    let shapes = [
        ("nothing", String::new()),
        ("states", repeat(1_000, |n| format!("states.s{n} = {{}}"))),
        ("events", repeat(1_000, |n| format!("states.B.on.e{n} = 'A'"))),
        ("guards", repeat(1_000, |n| format!("states.B.on.e{n}.guard = 'true'"))),
        ("expressions", repeat(20, |n| format!("states.B.on.e{n}.guard = '{negations}'"))),
        ("streams", repeat(16, |n| format!("streams.s{n}.items = 'int'\nentry.append.s{n} = '1'"))),
        ("timers", repeat(500, |n| format!("states.s{n}.after.1s = 'A'"))),
        ("tasks", repeat(200, |n| format!("states.s{n}.invoke.task = 't{n}'"))),
        (
            "items",
            repeat(200, |n| {
                format!(
                    "[states.s{n}.invoke]\nmachine = 'c'\nforEach = 2\nid = 'item'\n\
                     onDone.guard = 'event.outcomes[0].error.code == id'"
                )
            }),
        ),
        ("tags", repeat(200, |n| format!("states.s{n}.tags = ['a', 'b', 'c', 'd', 'e']"))),
        (
            "payloads that are copied to states",
            repeat(60, |n| format!("events.go.payload.f{n} = {{ type = 'int' }}"))
                + "context.x = { type = 'int', default = 0 }\n"
                + &repeat(300, |n| {
                    format!(
                        "states.s{n} = {{ entry.x = 'event.f1', on.go = 's{}' }}",
                        (n + 1) % 300
                    )
                }),
        ),
    ];
    for (shape, body) in shapes {
        let text = format!(
            "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\nstates.A = {{}}\n{body}"
        );
        let checked = parse(&text, Format::Toml);
        let parsed =
            checked.definition.unwrap_or_else(|| panic!("{shape}: {:?}", checked.errors[0]));
        let mut compiled = None;
        let memory = allocation_counter::measure(|| {
            compiled =
                Some(Box::new(Definition::from_canonical_json(parsed.canonical_json()).unwrap()));
        });
        let allocated = memory.bytes_current.cast_unsigned();
        let footprint = compiled.unwrap().footprint();
        assert_eq!(footprint, parsed.footprint(), "{shape}");
        assert!(
            (allocated..8 * allocated).contains(&footprint),
            "{shape}: {footprint} for {allocated}"
        );
    }
}
