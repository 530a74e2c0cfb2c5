//! Charts behave as in XState: both have the same state, context and tasks after every event, every
//! outcome of a task and every step of the clock. `bash .ci/install-tools` installs the packages.

mod generate;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command as Process, Stdio};
use std::sync::{Arc, mpsc};

use quorate_api::batch::Mutation;
use quorate_api::outcome::Outcome;
use quorate_api::task::{Task, TaskStatus};
use quorate_machine::simulation::{Caller, Failure, Simulation, TaskAction};
use quorate_machine::{Definition, Format};
use quorate_xstate as xstate;
use serde_json::{Value, json};

use super::random::Random;
use crate::scale;

const STEPS: u64 = 16;
/// How `compare.js` calls the features that it counts.
const FEATURES: [&str; 23] = [
    "task done",
    "task error",
    "task of a parent",
    "always",
    "onDone",
    "after",
    "after of a parent",
    "computed delay",
    "timeout",
    "prefix.*",
    "*",
    "guard",
    "targetless",
    "reenter itself",
    "stay in itself",
    "parent to child",
    "child to parent",
    "root handler",
    "depth 3",
    "from",
    "entry",
    "exit",
    "finished",
];

const REGION_FEATURES: [&str; 17] = [
    "event in several regions",
    "guard after another region's actions",
    "stateIn",
    "exit and entry in several regions",
    "always in several regions",
    "always in conflict",
    "onDone of a region",
    "onDone of a parallel state",
    "event leaves from a region",
    "other transition leaves from a region",
    "parallel state into a region",
    "root into a region",
    "leaf region",
    "timers due in several regions",
    "tasks in several regions",
    "ignore in a region",
    "parallel machine finished",
];

#[test]
#[ignore = "needs node and XState"]
fn random_nested_charts_behave_as_in_xstate() {
    compare_random_charts(5_000, false);
}

#[test]
#[ignore = "needs node and XState"]
fn random_charts_with_regions_behave_as_in_xstate() {
    let scale = u64::from(scale());
    let counts = compare_random_charts(2_300 * scale, true);
    assert!(counts["complete runs"] >= 2_000 * scale);
    assert!(counts["difference: order of always"] < 20 * scale);
    for feature in REGION_FEATURES {
        assert!(counts[feature] >= 5 * scale, "{feature}");
    }
}

/// Returns the counts of `compare.js`.
fn compare_random_charts(charts: u64, has_regions: bool) -> BTreeMap<String, u64> {
    let mut oracle = Oracle::start();
    let (sender, runs) = mpsc::sync_channel(64);
    std::thread::scope(|scope| {
        for (is_xstate, sender) in [(true, sender.clone()), (false, sender)] {
            scope.spawn(move || {
                let runs = (1..).filter_map(|seed| random_run(seed, is_xstate, has_regions));
                for run in runs.take(usize::try_from(charts / 2).unwrap()) {
                    sender.send(run).unwrap();
                }
            });
        }
        for (config, steps, seen) in runs {
            oracle.check(&config, &steps, &seen);
        }
    });
    let counts = oracle.finish();
    assert_eq!(counts["runs"], charts);
    for feature in FEATURES {
        assert!(counts[feature] >= charts / 40, "{feature}: {counts:#?}");
    }
    // A known difference ends the comparison of a chart early, so those must be rare.
    let (complete, loops) = (counts["complete runs"], counts["difference: loop"]);
    assert!(loops < charts / 8 && charts - complete - loops < charts / 40);
    counts
}

/// Returns a config, steps, and what Quorate made of them; `None` if the chart is invalid.
fn random_run(
    seed: u64,
    is_xstate: bool,
    has_regions: bool,
) -> Option<(String, Vec<Value>, Vec<Value>)> {
    let random = &mut Random::new(2 * seed + u64::from(is_xstate));
    let chart = generate::chart(random, is_xstate, has_regions).to_string();
    let converted = match is_xstate {
        true => xstate::import(&chart, "m", None, Format::Json),
        false => xstate::export(&chart, Format::Json),
    };
    for error in &converted.errors {
        let expected = ["never end", "would exit its own region", "handles it too"];
        assert!(expected.iter().any(|it| error.message.contains(it)), "{chart}\n{error:?}");
    }
    let definition = converted.definition?;
    let converted = converted.text.unwrap();
    let (config, source) = if is_xstate { (chart, converted) } else { (converted, chart) };
    if seed.is_multiple_of(25) {
        assert_eq!(round_trip(&source, Format::Json).1.hash(), definition.hash(), "{source}");
    }
    let step = |_| match random.one_in(3) {
        true => json!({ "wait": 100 * (1 + random.below(3)) }),
        false if !definition.tasks().is_empty() && random.one_in(3) => task_step(random),
        false => {
            json!({ "event": random.pick(&generate::EVENTS), "data": { "x": random.below(10) } })
        }
    };
    let steps: Vec<Value> = (0..STEPS).map(step).collect();
    let seen = play(&definition, &steps);
    Some((config, steps, seen))
}

/// Each chart runs in XState twice: as it was written, and as it comes back from a definition.
#[test]
#[ignore = "needs node and XState"]
fn handwritten_charts_behave_as_in_xstate_after_conversion_in_both_directions() {
    const RUNS: u64 = 20;
    let mut oracle = Oracle::start();
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../integrations/xstate/tests/charts");
    for file in std::fs::read_dir(dir).unwrap() {
        let config = std::fs::read_to_string(file.unwrap().path()).unwrap();
        let source = xstate::import(&config, "m", None, Format::Toml).text.unwrap();
        let (exported, definition) = round_trip(&source, Format::Toml);
        let mut visited = BTreeSet::new();
        for seed in 1..=RUNS {
            let random = &mut Random::new(seed);
            let steps: Vec<Value> = (0..60).map(|_| step(&definition, random)).collect();
            let seen = play(&definition, &steps);
            let leaves = seen.iter().flat_map(|seen| seen[0].as_str().unwrap().split(','));
            visited.extend(leaves.map(str::to_owned));
            oracle.check(&config, &steps, &seen);
            oracle.check(&exported, &steps, &seen);
        }
        for id in definition.states().filter(|id| definition.is_leaf(*id)) {
            let name = definition.state_name(id);
            assert!(
                definition.may_continue(&definition.configuration(id)) || visited.contains(name),
                "{name} was not reached"
            );
        }
    }
    let counts = oracle.finish();
    assert_eq!((counts["runs"], counts["steps"]), (12 * 2 * RUNS, 12 * 2 * RUNS * 61));
    assert!(counts.keys().all(|name| !name.starts_with("difference")), "{counts:#?}");
}

/// Converts a definition to a config, and that to a definition.
fn round_trip(source: &str, format: Format) -> (String, Arc<Definition>) {
    let config = xstate::export(source, format).text.unwrap();
    let back = xstate::import(&config, "m", None, Format::Toml);
    assert_eq!(back.errors, [], "{config}");
    (config, back.definition.unwrap())
}

/// Ends one of the running tasks, which `task` picks by its position among their names.
fn task_step(random: &mut Random) -> Value {
    let mut step = json!({ "task": random.below(6) });
    if random.one_in(3) {
        step["error"] = json!({ "code": random.below(10).to_string() });
    } else {
        step["output"] = json!({ "x": random.below(10) });
    }
    step
}

/// A random event of `definition`, a random time, or the outcome of a task.
fn step(definition: &Definition, random: &mut Random) -> Value {
    if random.one_in(4) {
        // From milliseconds to minutes, or to weeks for the one chart that is so slow.
        let longest: u64 = if definition.name() == "review" { 2_000_000_000 } else { 400_000 };
        return json!({ "wait": 1 + (longest >> random.below(12)) / (1 + random.below(4)) });
    }
    if !definition.tasks().is_empty() && random.one_in(2) {
        return task_step(random);
    }
    let events: Vec<&str> = definition.events().collect();
    let event = random.pick(&events).replace('*', "other");
    let data = json!({
        "count": random.below(10), "price": random.below(3), "to": random.below(10),
        "message": "oops", "name": "ann", "business": random.one_in(2), "repeat": random.one_in(2),
        "value": if event == "COIN" { random.below(10).into() } else { json!(random.pick(&["", "ab"])) },
    });
    json!({ "event": event, "data": data })
}

/// Runs the steps on one instance. Returns its state, its context and the inputs of its tasks at the
/// start and after each step, or `null` if it could not be created.
fn play(definition: &Definition, steps: &[Value]) -> Vec<Value> {
    let mut simulation = Simulation::new(definition, 0);
    let create = Mutation { id: "1".to_owned(), ..Mutation::default() };
    if let Outcome::Rejected(_) = simulation.mutate(create.clone(), Caller::default()) {
        return vec![Value::Null];
    }
    let mut seen = vec![show(&simulation)];
    for step in steps {
        let until_ms = simulation.now_ms + step["wait"].as_u64().unwrap_or(0);
        while simulation.advance(until_ms) {}
        if let Some(event) = step["event"].as_str() {
            let payload = definition.event(event).and_then(|event| definition.payload(event));
            let fields = payload.unwrap_or_default().iter();
            let data = fields.map(|field| (field.name.clone(), step["data"][&field.name].clone()));
            let mut proposal = create.clone();
            proposal.event = Some(event.to_owned());
            proposal.data = Some(data.collect());
            simulation.mutate(proposal, Caller::default());
        }
        let tasks = seen.last().unwrap()[2].as_object().unwrap();
        if let Some(pick) = step["task"].as_u64().filter(|_| !tasks.is_empty()) {
            let name = tasks.keys().cycle().nth(usize::try_from(pick).unwrap()).unwrap();
            let action = match step["error"]["code"].as_str().map(str::to_owned) {
                None => TaskAction::Complete(step["output"].as_object().cloned()),
                code => TaskAction::Fail(Failure { code, message: None, permanent: true }),
            };
            simulation.work("1", name, action).unwrap();
        }
        seen.push(show(&simulation));
    }
    seen
}

fn show(simulation: &Simulation) -> Value {
    let instance = simulation.instance("1").unwrap();
    let input = |task: &Task| simulation.registry.task(&simulation.machine, task.id).unwrap().input;
    // Where a task waits for an operator, XState has dropped its outcome.
    let ready = instance.tasks.iter().filter(|task| task.status == TaskStatus::Ready);
    let inputs: BTreeMap<_, _> = ready.map(|task| (&task.task, input(task))).collect();
    json!([instance.state, instance.context, inputs])
}

/// Node.js, running the setup code of the documentation and `compare.js`.
struct Oracle(Child);

impl Oracle {
    fn start() -> Oracle {
        let page = include_str!("../../../../../../../docs/guides/xstate.md");
        let setup = page.split("```js\n").nth(2).unwrap().split("```").next().unwrap();
        let mut node = Process::new("node");
        node.args([
            "--input-type=module",
            "--eval",
            &format!("{setup}{}", include_str!("compare.js")),
        ])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/xstate"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
        Oracle(node.spawn().expect("node and target/xstate exist; run .ci/install-tools"))
    }

    fn check(&mut self, config: &str, steps: &[Value], seen: &[Value]) {
        let config = config.replace('\n', "");
        let steps = json!(steps);
        let seen = json!(seen);
        let line = format!("{{\"config\": {config}, \"steps\": {steps}, \"seen\": {seen}}}\n");
        self.0.stdin.as_mut().unwrap().write_all(line.as_bytes()).unwrap();
    }

    /// Returns the counts of `compare.js`.
    fn finish(self) -> BTreeMap<String, u64> {
        let output = self.0.wait_with_output().unwrap();
        let counts: BTreeMap<String, u64> = serde_json::from_slice(&output.stdout).unwrap();
        println!("{counts:#?}");
        assert_eq!(counts.get("failures"), None);
        counts
    }
}
