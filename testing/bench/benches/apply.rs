//! What every node does for each command: decode it, apply it and encode the reply. Run with
//! `cargo bench --bench apply`.

#![allow(missing_docs, reason = "criterion's macros generate public functions")]

use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};
use quorate_machine::task::{
    Action, LeaseRequest, Operation, Output, Report, TaskCommand, TaskReply,
};
use quorate_machine::{Command, Expect, Format, ProposeCommand, Registry, Reply, Trigger, parse};
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::state_machine::{Codec, Context, StateMachine};

const INSTANCES: u64 = 1_000;

/// Every transition returns to `Open`, so a command can be repeated.
const MACHINE: &str = r#"
format = 1
machine = "account"
version = 1
initial = "Open"
context.balance = { type = "int", default = 0 }
events.deposit.payload.amount = { type = "int", min = 1 }
[states.Open]
on.touch = { target = "Open", reenter = true }
on.deposit = { target = "Open", guard = "event.amount < 1000", assign.balance = "ctx.balance + event.amount" }
"#;

/// `MACHINE`, with its state at depth three. `refresh` exits and enters all three levels.
const NESTED: &str = r#"
format = 1
machine = "account"
version = 1
initial = "Active"
context.balance = { type = "int", default = 0 }
events.deposit.payload.amount = { type = "int", min = 1 }
[states.Active]
initial = "Verified"
on.refresh = { target = "Active", reenter = true }
[states.Active.states.Verified]
initial = "Open"
[states.Active.states.Verified.states.Open]
on.touch = { target = "Open", reenter = true }
on.deposit = { target = "Open", guard = "event.amount < 1000", assign.balance = "ctx.balance + event.amount" }
"#;

const QUEUE: &str = r#"
format = 1
machine = "account"
version = 1
initial = "Opening"
states.Opening.invoke = { task = "open", onDone = "Open" }
states.Open.type = "final"
"#;

struct Bench {
    registry: Registry,
    index: u64,
    reply: Vec<u8>,
}

impl Bench {
    fn new(machine: &str) -> Bench {
        let mut bench = Bench { registry: Registry::new(), index: 0, reply: Vec::new() };
        let definition = parse(machine, Format::Toml).definition.expect("the machine is valid");
        bench.apply(&encode(&Command::force_define(&definition)));
        for id in 0..INSTANCES {
            bench.apply(&encode(&Command::Create {
                machine: "account".into(),
                id: id.to_string(),
                context: None,
            }));
        }
        bench
    }

    fn apply(&mut self, command: &Bytes) -> Reply {
        self.index += 1;
        let context = Context::new(EntryId { term: Term(1), index: Index(self.index) }, self.index);
        let reply =
            self.registry.apply(&context, Command::decode(command).expect("the command is valid"));
        self.reply.clear();
        reply.encode(&mut self.reply);
        reply
    }
}

fn encode(command: &Command) -> Bytes {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    bytes.into()
}

fn propose(id: u64, event: &str, data: Option<&str>) -> Command {
    Command::Propose(ProposeCommand {
        machine: "account".into(),
        id: id.to_string(),
        trigger: Trigger::Event(event.into()),
        data: data.map(str::to_owned),
        expect: Expect::default(),
        roles: None,
        create: None,
    })
}

fn apply(criterion: &mut Criterion) {
    let mut run = |name: &str, command: fn(u64) -> Command, expected: fn(&Reply) -> bool| {
        let commands: Vec<Bytes> = (0..INSTANCES).map(|id| encode(&command(id))).collect();
        let mut bench = Bench::new(if name.contains("depth_three") { NESTED } else { MACHINE });
        assert!(expected(&bench.apply(&commands[0])), "{name} measures the wrong path");
        let mut commands = commands.iter().cycle();
        criterion.bench_function(name, |bencher| {
            bencher.iter(|| commands.next().map(|command| bench.apply(command)))
        });
    };
    let committed = |reply: &Reply| matches!(reply, Reply::Committed(_));
    run("apply/transition", |id| propose(id, "touch", None), committed);
    run("apply/guard_and_assign", |id| propose(id, "deposit", Some(r#"{"amount":5}"#)), committed);
    run(
        "apply/rejection",
        |id| propose(id, "deposit", Some(r#"{"amount":5000}"#)),
        |reply| matches!(reply, Reply::Rejected(_)),
    );
    run("apply/depth_three", |id| propose(id, "touch", None), committed);
    run("apply/depth_three_all_levels", |id| propose(id, "refresh", None), committed);
}

/// A job from its creation to its end, for a worker that reports each job in its next poll.
fn job(criterion: &mut Criterion) {
    let mut bench = Bench::new(QUEUE);
    let mut reports = Vec::new();
    let mut run = || {
        let id = format!("job-{}", bench.index);
        bench.apply(&encode(&Command::Create { machine: "account".into(), id, context: None }));
        let request =
            LeaseRequest { worker: "w".into(), tasks: vec!["open".into()], max: 1, key: None };
        let operation =
            Operation::Poll { reports: std::mem::take(&mut reports), request: Some(request) };
        let poll = Command::Task(TaskCommand { machine: "account".into(), operation });
        let Reply::Task(TaskReply::Polled { leases, .. }) = bench.apply(&encode(&poll)) else {
            panic!("the poll was rejected");
        };
        reports.push(Report {
            lease: leases[0],
            action: Action::Complete(Output::None),
            append_failed: false,
        });
    };
    criterion.bench_function("apply/job", |bencher| bencher.iter(&mut run));
}

criterion_group!(benches, apply, job);
criterion_main!(benches);
