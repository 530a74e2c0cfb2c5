//! The cost of operations on the store, in the units of [`quorate_definition::meter`].
//!
//! Costs decide which commands are rejected, so changing one changes what `apply` does
//! (`docs/compatibility.md`).

/// The work after which one macrostep, the search for a transition, or a run of one instance's
/// timers is given up.
pub(crate) const MACROSTEP_BUDGET: usize = 100_000;
/// Looking up an instance or an event.
pub(crate) const LOOKUP_COST: usize = 8;
/// Trying a transition, without its expressions.
pub(crate) const TRANSITION_COST: usize = 2;
/// Looking at one version of a machine.
pub(crate) const VERSION_COST: usize = 2;
/// Writing an instance, with its history, its index entries and its feed event.
pub(crate) const WRITE_COST: usize = 40;
/// Writing or deleting one entry of a declared index.
pub(crate) const INDEX_ENTRY_COST: usize = 4;
/// Starting to read a range of the table.
pub(crate) const SEEK_COST: usize = 40;
/// The context values and list items that one unit decodes.
pub(crate) const DECODED_ITEMS_PER_UNIT: usize = 4;

#[cfg(test)]
mod tests {
    use quorate_api::proposal::Expect;
    use quorate_definition::meter::Meter;
    use quorate_raft::types::EntryId;
    use quorate_replica::state_machine::Context;

    use crate::{Command, Format, ProposeCommand, Registry, Reply, Trigger, parse};

    /// Applies a command, and returns its reply and its cost.
    fn apply(registry: &mut Registry, command: Command) -> (Reply, usize) {
        let (context, meter) = (Context::new(EntryId::new(1, 1), 1_000), Meter::default());
        registry.begin(&context);
        (registry.dispatch(&context, command, &meter), meter.spent())
    }

    fn define(version: u64, extra_field: &str) -> Command {
        let text = format!(
            r#"
            format = 1
            machine = "m"
            version = {version}
            initial = "A"
            context.owner = {{ type = "string" }}
            context.count = {{ type = "int", default = 0 }}
            context.{extra_field} = {{ type = "bool", default = true }}
            events.go.payload.by = {{ type = "int", default = 1 }}
            [states.A]
            limit = {{ max = 9, per = "ctx.owner" }}
            on.go = {{ target = "A", guard = "ctx.count < 99", assign.count = "ctx.count + event.by" }}
            "#
        );
        let definition = parse(&text, Format::Toml).definition.unwrap();
        let canonical_json = definition.canonical_json().to_owned();
        Command::Define { canonical_json, hash: definition.hash() }
    }

    fn propose(event: &str) -> Command {
        Command::Propose(ProposeCommand {
            machine: "m".into(),
            id: "1".into(),
            trigger: Trigger::Event(event.into()),
            data: Some(r#"{"by":2}"#.into()),
            expect: Expect::default(),
            roles: None,
            create: None,
        })
    }

    /// Sixteen levels are left and entered until the chain is too long, for 16 transitions of each
    /// of 32 overdue timers, and then for the proposal.
    #[test]
    fn the_cost_of_a_chart_that_never_rests_is_bounded() {
        let timers = r#"after = { 0 = { target = "Deep" }, 1h = {} }"#;
        let deep = (1..16).fold(format!("{{ {timers}, always = '#Choice' }}"), |child, _| {
            format!("{{ initial = 'X', {timers}, states.X = {child} }}")
        });
        let retry = vec!["{ guard = 'true', target = 'Deep' }"; 16].join(", ");
        let after: String =
            (0..32).map(|ms| format!("after.0{}ms = [{retry}]\n", "0".repeat(ms))).collect();
        let text = format!(
            "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\nstates.Deep = {deep}\n\
             states.Choice.always = {{ guard = 'true', target = 'Deep' }}\n\
             [states.A]\non.go = 'Deep'\n{after}"
        );
        let definition = parse(&text, Format::Toml).definition.unwrap();
        let (canonical_json, hash) = (definition.canonical_json().to_owned(), definition.hash());
        let registry = &mut Registry::new();
        apply(registry, Command::Define { canonical_json, hash });
        apply(registry, Command::Create { machine: "m".into(), id: "1".into(), context: None });
        let (reply, cost) = apply(registry, propose("go"));
        assert!(matches!(reply, Reply::Rejected(_)), "{reply:?}");
        assert!(cost < 6 * super::MACROSTEP_BUDGET, "{cost}");
    }

    /// Nodes of different releases must stop a batch, or reject a command, at the same point.
    #[test]
    fn costs_are_stable() {
        let registry = &mut Registry::new();
        apply(registry, define(1, "old"));
        let context = Some(format!(r#"{{"owner":"{}"}}"#, "x".repeat(200)));
        let create = Command::Create { machine: "m".into(), id: "1".into(), context };
        assert!(matches!(apply(registry, create), (Reply::Created(_), _)));
        for _ in 0..20 {
            assert!(matches!(apply(registry, propose("go")), (Reply::Committed(_), _)));
            assert!(matches!(apply(registry, propose("stop")), (Reply::Rejected(_), _)));
        }
        apply(registry, define(2, "new"));
        apply(registry, define(3, "new"));
        let context = Some(r#"{"owner":"ann"}"#.into());
        let costs = [
            Command::Create { machine: "m".into(), id: "2".into(), context },
            propose("go"),
            propose("stop"),
            Command::Transact(vec![propose("go"); 2]),
            Command::Migrate { machine: "m".into(), after: None, version: None },
            Command::Delete { machine: "m".into(), id: "1".into(), force: true, etag: None },
        ]
        .map(|command| apply(registry, command).1);
        assert_eq!(costs, [55, 107, 40, 214, 157, 222]);
    }
}
