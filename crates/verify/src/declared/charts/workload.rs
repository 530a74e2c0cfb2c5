//! The definitions and the commands for the nested machine.

use quorate_machine::{Command, Expect, Format, ProposeCommand, TakeCommand, Trigger, parse};
use quorate_sim::rng::Rng;

use super::Charts;
use crate::declared::jobs::MACHINE;

pub(super) const IDS: [&str; 5] = ["1", "2", "3", "4", "5"];
const MAX_VERSION: u64 = 6;

/// The name of the parent state that even versions rename.
pub(super) fn running(version: u64) -> &'static str {
    if version % 2 == 1 { "Running" } else { "Active" }
}

impl Charts {
    /// The next command of a client.
    pub(in crate::declared) fn next_command(&self, rng: &mut Rng) -> Command {
        if self.newest == 0 || self.newest < MAX_VERSION && rng.chance(20) {
            return define(self.newest + 1);
        }
        let machine = MACHINE.to_owned();
        match rng.below(100) {
            0..55 => self.next_step(rng),
            55..72 => {
                let max = *pick(rng, &[1, 1, 3]);
                Command::Take(TakeCommand { max, ..TakeCommand::new(machine, "Queued", "start") })
            }
            72..77 => Command::Take(TakeCommand::new(machine, running(rng.below(2)), "next")),
            77..82 => Command::Delete {
                machine,
                id: (*pick(rng, &IDS)).to_owned(),
                force: true,
                etag: None,
            },
            82..90 => Command::Migrate { machine, after: None, version: None },
            _ => Command::Transact((0..rng.between(1, 3)).map(|_| self.next_step(rng)).collect()),
        }
    }

    fn next_step(&self, rng: &mut Rng) -> Command {
        let (machine, id) = (MACHINE.to_owned(), (*pick(rng, &IDS)).to_owned());
        // Long before the log time, so that a timer that counted from it would be overdue.
        let original_time_ms = rng.chance(150).then_some(1);
        if rng.chance(300) {
            let (owner, size) = (rng.below(2), rng.below(3));
            let due = (self.now_ms + rng.below(800)).saturating_sub(100);
            let context = Some(format!(r#"{{"owner":{owner},"size":{size},"due":{due}}}"#));
            let state = original_time_ms.map(|_| running(self.newest).to_owned());
            return Command::creation(machine, id, context, state, original_time_ms);
        }
        let events =
            ["start", "next", "log", "log.slow disk", "renew", "rewind", "retry", "cancel"];
        let parent = (*pick(rng, &["Queued", running(self.newest)])).to_owned();
        let state = rng.chance(100).then(|| parent.clone());
        let trigger = if rng.chance(50) {
            Trigger::Force(parent)
        } else {
            Trigger::Event((*pick(rng, &events)).to_owned())
        };
        let (expect, data, roles, create) =
            (Expect { state, ..Expect::default() }, None, None, None);
        let proposal = ProposeCommand { machine, id, trigger, data, expect, roles, create };
        Command::proposal(proposal, original_time_ms)
    }
}

fn pick<'a, T>(rng: &mut Rng, items: &'a [T]) -> &'a T {
    rng.pick(items).expect("the list is not empty")
}

/// Odd and even versions alternate between two shapes, so migrations go both ways.
fn define(version: u64) -> Command {
    // Each assignment appends its digit to `trail`, which therefore shows their order.
    let mark = |digit| format!(r#"{{ trail = "(ctx.trail * 10 + {digit}) % 1000003" }}"#);
    let [m1, m2, m3, m4, m5, m6, m7, m8, m9] = [1, 2, 3, 4, 5, 6, 7, 8, 9].map(mark);
    let (run, old) = (running(version), running(version + 1));
    let shape = if version % 2 == 1 {
        format!(
            r#"
            states.Queued.initial = "New"
            states.Queued.states.New.after.overdue = {{ at = "ctx.due", target = "Late" }}
            states.Queued.states.Late = {{}}
            states.{run}.timeout = "900ms"
            states.{run}.onTimeout = [{{ target = "Queued.Late", guard = "ctx.tries < 3" }}, "Done"]
            states.{run}.states.Fetch.after.300ms = "Encode"
            states.Done.retain = "600ms"
            "#
        )
    } else {
        format!(
            r#"
            states.Queued.after.overdue = {{ at = "ctx.due", assign = {m8} }}
            states.{run}.timeout = "700ms"
            states.{run}.onTimeout = [{{ target = "Queued", guard = "ctx.tries < 3" }}, "Done"]
            states.{run}.states.Fetch.after.200ms = "Encode"
            states.{run}.states.Encode.initial = "Pick"
            states.{run}.states.Encode.states.Pick.always = [{{ target = "Slow", guard = "ctx.size > 0" }}, "Fast"]
            states.{run}.states.Encode.states.Slow.on.next = "Fast"
            states.{run}.states.Encode.states.Fast = {{}}
            states.Done.retain = "400ms"
            "#
        )
    };
    let from = version - 1;
    let migration = format!(r#"migrate = {{ from = {from}, states.{old} = "{run}" }}"#);
    let migration = if from == 0 { "" } else { &migration };
    let text = format!(
        r#"
        format = 1
        machine = "{MACHINE}"
        version = {version}
        initial = "Queued"
        context.owner = {{ type = "int" }}
        context.size = {{ type = "int" }}
        context.due = {{ type = "int" }}
        context.tries = {{ type = "int", default = 0 }}
        context.trail = {{ type = "int", default = 0 }}
        on.cancel = {{ from = ["Queued"], target = "Done" }}
        states.Queued.order = ["-ctx.size"]
        states.Queued.on.start = {{ target = "{run}", assign = [{m9}, {{ tries = "ctx.tries + 1" }}] }}
        states.{run}.initial = "Check"
        states.{run}.limit = {{ max = 2, per = "ctx.owner" }}
        states.{run}.entry = {m1}
        states.{run}.exit = {m4}
        states.{run}.after.400ms = {{ guard = "ctx.size > 0", assign = {m6} }}
        states.{run}.on."log.*" = {{ assign = {m7} }}
        states.{run}.on.renew = {{ target = "{run}", reenter = true }}
        states.{run}.on.rewind = ".Fetch"
        states.{run}.on.retry = "Queued"
        states.{run}.onDone = "Done"
        states.{run}.states.Check.always = [{{ target = "Encode", guard = "ctx.size == 0" }}, "Fetch"]
        states.{run}.states.Fetch.entry = {m2}
        states.{run}.states.Fetch.exit = {m5}
        states.{run}.states.Fetch.on.next = "Encode"
        states.{run}.states.Fetch.on."log.*" = {{ target = "Encode", guard = "ctx.size == 2" }}
        states.{run}.states.Encode.limit = {{ max = 2 }}
        states.{run}.states.Encode.entry = {m3}
        states.{run}.states.Encode.on.next = "Ready"
        states.{run}.states.Ready.type = "final"
        states.Done.type = "final"
        {shape}
        {migration}
        "#
    );
    let checked = parse(&text, Format::Toml);
    let definition = checked.definition.unwrap_or_else(|| panic!("{:?}", checked.errors));
    let canonical_json = definition.canonical_json().to_owned();
    Command::Define { canonical_json, hash: definition.hash() }
}
