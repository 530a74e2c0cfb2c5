//! Incidents and waiting work across machines. `tasks` has the repair of single tasks.

use quorate_e2e::process::Daemon;
use tempfile::TempDir;

use crate::documentation::shell;
use crate::support::dev::Dev;
use crate::support::run::{Run, quorate, write};

const ORDER: &str = r#"
format = 1
machine = "order"
version = 1
initial = "Open"
[states]
Open.on.ship = "Shipping"
Open.on.book = { send = { machine = "parcel", id = "id", event = "load" } }
Open.on.split = "Splitting"
Shipping.invoke = { machine = "parcel", id = "id", onDone = "Done" }
Done.type = "final"

# The message waits for the second parcel, which starts only when the first has ended.
[states.Splitting]
invoke = { machine = "parcel", forEach = 2, id = "index", maxConcurrency = 1, onDone = "Done" }
entry.send = { machine = "parcel", id = "1", event = "load" }
"#;

const PARCEL: &str = r#"
format = 1
machine = "parcel"
version = 1
initial = "Packing"
on.cancel = "Done"
tasks.pack.output.grams = { type = "int" }
[states]
Packing = { invoke = { task = "pack", onDone = "Done" }, on.load = "Queued" }
Queued.always = "Loading"
Loading.limit.max = 1
Done.type = "final"
"#;

struct Shop {
    dev: Dev,
    dir: TempDir,
}

fn definitions() -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), "order.toml", ORDER);
    write(dir.path(), "parcel.toml", PARCEL);
    dir
}

impl Shop {
    fn start() -> Shop {
        let dir = definitions();
        let shop = Shop { dev: Dev::start(1, &dir.path().join("data")), dir };
        shop.run("apply parcel.toml order.toml").check(0, &[]);
        shop
    }

    fn run(&self, command: &str) -> Run {
        shell(&format!("quorate {command}"), self.dir.path(), &self.dev.endpoints)
    }

    fn start_order(&self, id: &str, event: &str) {
        self.run(&format!("create order/{id}")).check(0, &[]);
        self.run(&format!("propose order/{id} {event}")).check(0, &[]);
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_parent_shows_the_incident_of_its_child() {
    let shop = Shop::start();
    shop.start_order("1", "ship");
    shop.run("task run parcel/pack --max-tasks 1 -- true").check(0, &[]);
    let incident = "of parcel/1: task pack: output_invalid";
    shop.run("wait order/1 --max-wait 2m").check(11, &[&format!("err:{incident}")]);
    shop.run("wait order/1 --ignore-incidents --max-wait 10ms").check(10, &[]);
    for view in ["get order/1", "children order/1 --tree", "children order/1 --tree --depth 0"] {
        assert_eq!(shop.run(view).stdout.matches(incident).count(), 1, "{view}");
    }
    for command in ["incident list order/1", "incident retry order/1"] {
        shop.run(command).check(0, &["err:descendants in parcel have incidents"]);
    }

    shop.run("incident discard parcel/1").check(4, &["err:would wait for ever"]);
    shop.run("incident retry parcel/1").check(4, &["err:output_invalid"]);
    shop.run("incident retry parcel/1 --rerun").check(0, &[]);
    shop.run(r#"task run parcel/pack --max-tasks 1 -- echo '{"grams":5}'"#).check(0, &[]);
    shop.run("wait order/1 --max-wait 2m").check(0, &["out:Done"]);
}

#[test]
#[ignore = "needs server processes"]
fn a_rejected_message_is_an_incident() {
    let shop = Shop::start();
    for id in ["1", "2", "3"] {
        shop.start_order(id, "book");
        shop.run(&format!("wait order/{id} --max-wait 2m")).check(11, &[]);
        shop.run(&format!("create parcel/{id}")).check(0, &[]);
    }
    let cause = "out:\norder 3 message load instance_not_found\n";
    shop.run("incident list | tr -s ' '").check(0, &[cause]);
    shop.run("incident list order --limit 1 | tr -s ' '")
        .check(0, &[cause, "out:load to parcel/1", "err:raise --limit"]);
    for filter in ["--kind timer", "--state Open", "--name other", "--code other"] {
        let list = shop.run(&format!("incident list order {filter}"));
        assert_eq!(list.stdout.lines().count(), 1, "{filter}: {}", list.stdout);
    }

    shop.run("incident discard order/3 --actor ann").check(0, &[]);
    shop.run("history order/3").check(0, &["out:incident raised", "out:discarded by ann"]);
    assert_eq!(shop.run("export order --history -o jsonl").stdout.lines().count(), 6);
    let watch = Daemon::spawn(&mut shop.dev.command(&["watch", "--incidents", "--from", "oldest"]))
        .unwrap();
    watch.wait_for_line("discarded by ann").unwrap();
    assert!(!watch.output().unwrap().contains("created"));

    shop.run("incident retry order --kind message").check(0, &[]);
    shop.run("wait parcel/1 --state Loading --max-wait 2m").check(0, &[]);
}

#[test]
#[ignore = "needs server processes"]
fn a_waiting_message_is_shown_with_its_sender() {
    let shop = Shop::start();
    shop.start_order("1", "split");
    shop.run("create order/2").check(0, &[]);
    // The jobs of a machine run in order, so the message waits before this incident is raised.
    shop.start_order("9", "book");
    shop.run("wait order/9 --max-wait 2m").check(11, &[]);

    shop.run("incident list --waiting | tr -s ' '").check(0, &["out:\norder 1\n"]);
    for view in ["incident list order --waiting", "get order/1", "children order/1 --tree"] {
        shop.run(view).check(0, &["out:message load to parcel/1", "out:invocation: "]);
    }
    assert_eq!(shop.run("incident list order/2 --waiting -o jsonl").check(0, &[]).stdout, "");
}

#[test]
#[ignore = "needs server processes"]
fn a_queued_instance_shows_its_limit_and_receives_the_next_slot() {
    let shop = Shop::start();
    shop.run("propose parcel/1 load --create").check(0, &["out:Loading"]);
    shop.run("propose parcel/2 load --create").check(0, &["out:Queued"]);
    shop.run("get parcel/2").check(0, &["out:limit: state \"Loading\""]);
    shop.run("propose parcel/1 cancel").check(0, &[]);
    shop.run("wait parcel/2 --state Loading --max-wait 2m").check(0, &[]);
    shop.run("history parcel/2").check(0, &["out:(always)"]);
}

#[test]
fn a_scenario_repairs_incidents_and_notices_those_of_other_instances() {
    let dir = definitions();
    let test = |steps: &str| {
        let text = format!(
            "with = ['parcel.toml']\n[[scenario]]\nname = 's'\nsteps = [{{ create = {{}} }},{steps}]"
        );
        quorate(&["test", &write(dir.path(), "order.test.toml", text)])
    };
    let repairs = r#"
        { event = "book", expect.incidents.load = "instance_not_found" },
        { event = "book", expect.incidents.load = ["instance_not_found", "instance_not_found"] },
        { retry = "load", expect.rejected = "instance_not_found" },
        { discard = "load", expect.incidents.load = "instance_not_found" },
        { discard = "load", expect.incidents = {} },
        { event = "ship" },
        { machine = "parcel", complete = "pack", expect.incidents.pack = "output_invalid" },
        { machine = "parcel", retry = "pack", rerun = true, expect.tasks.pack = "ready" },
        { machine = "parcel", fail = "pack", permanent = true, expect.incidents.pack = "error" },
        { machine = "parcel", resolve = "pack", output.grams = 5 },
        { expect.state = "Done" },"#;
    test(repairs).check(0, &[]);

    let elsewhere = r#"
        { event = "split", expect.waiting.load = "invocation" },
        { machine = "parcel", id = "1", create = {}, startIn = "Done" },"#;
    test(elsewhere).check(1, &["err:unexpected incident", "err:of order/1: message load"]);
}
