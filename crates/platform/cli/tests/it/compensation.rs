//! The undo log in the commands that show an instance, `--skip-undo`, and undo tasks in scenarios.

use tempfile::TempDir;

use crate::documentation::shell;
use crate::support::dev::Dev;
use crate::support::run::{Run, quorate, write};

const TRIP: &str = r#"
format = 1
machine = "trip"
version = 1
initial = "BookingFlight"
tasks.book_flight.output.seat = { type = "string", default = "none" }

[states.BookingFlight.invoke]
task = "book_flight"
undo = "cancel_flight"
onDone = "BookingRooms"

[states.BookingRooms.invoke]
task = "book_room"
undo = "cancel_room"
forEach = "2"
input.room = "item"
onDone = "Reserved"

[states]
Reserved.on = { confirm = "Booked", abort = "Undoing" }
Undoing = { compensate = true, onDone = "Failed" }
Booked = { type = "final", commit = true }
Failed.type = "final"
"#;

/// One node on which `trip/1` has booked its flight and its rooms.
struct Fixture {
    dev: Dev,
    dir: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path(), "trip.toml", TRIP);
        let fixture = Fixture { dev: Dev::start(1, &dir.path().join("data")), dir };
        for command in [
            "apply trip.toml",
            "create trip/1",
            "task run trip/book_flight --max-tasks 1 -- true",
            "task run trip/book_room --max-tasks 2 -- true",
            "wait trip/1 --state Reserved",
        ] {
            fixture.run(command).check(0, &[]);
        }
        fixture
    }

    fn run(&self, command: &str) -> Run {
        shell(&format!("quorate {command}"), self.dir.path(), &self.dev.endpoints)
    }
}

#[test]
#[ignore = "needs server processes"]
fn the_log_is_shown_until_its_runs_are_undone() {
    let trip = Fixture::start();
    let flight = "out:book_flight: 1 entry for cancel_flight";
    let rooms = "out:book_room: 2 entries for cancel_room";
    trip.run("get trip/1").check(0, &["out:undo log", flight, rooms]);

    trip.run("propose trip/1 abort").check(0, &[]);
    trip.run("task run trip/cancel_room --max-tasks 1 -- true").check(0, &[]);
    let undoing = "out:cancel_room in Undoing: 1 of 2 completed, 1 running, undoing";
    for command in ["get trip/1", "children trip/1 --tree"] {
        let shown = trip.run(command).check(0, &[undoing, flight]).stdout.clone();
        assert!(!shown.contains("2 entries"), "{shown}");
    }

    trip.run("task run trip/cancel_room --max-tasks 1 -- true").check(0, &[]);
    trip.run("task run trip/cancel_flight --max-tasks 1 -- true").check(0, &[]);
    trip.run("wait trip/1 --state Failed").check(0, &[]);
    assert!(!trip.run("get trip/1").check(0, &[]).stdout.contains("undo log"));
    let history = [
        "out:cancel_room has undone 2 items of book_room",
        "out:cancel_flight has undone 1 item of book_flight",
        "out:(compensated)",
    ];
    trip.run("history trip/1").check(0, &history);
}

#[test]
#[ignore = "needs server processes"]
fn forcing_and_deleting_need_skip_undo() {
    let trip = Fixture::start();
    for command in [
        "propose trip/1 --to Failed --force --reason test",
        // The instance is now in a final state, and still has its log.
        "delete trip/1",
    ] {
        trip.run(command).check(4, &["err:--skip-undo"]);
        trip.run(&format!("{command} --skip-undo")).check(0, &[]);
    }
}

#[test]
#[ignore = "needs server processes"]
fn bulk_jobs_need_skip_undo() {
    let trip = Fixture::start();
    for command in
        ["bulk propose trip --all --to Failed --force --reason test", "bulk delete trip --all"]
    {
        trip.run(command).check(3, &[]);
        trip.run(&format!("{command} --skip-undo")).check(0, &[]);
    }
    trip.run("get trip/1").check(5, &[]);
}

#[test]
#[ignore = "needs server processes"]
fn a_refused_import_can_be_repeated_with_skip_undo() {
    let trip = Fixture::start();
    write(trip.dir.path(), "old.csv", "id,state\nold,Reserved\n");
    let import = "import old.csv --machine trip --tasks start -o json";
    assert_eq!(trip.run(import).json()["rejected"], 1);
    trip.run(&format!("{import} --skip-undo")).check(0, &[]);
    trip.run("get trip/old").check(0, &["out:Reserved"]);
}

#[test]
fn a_scenario_plays_undo_tasks_like_any_other() {
    let scenario = r#"
        [[scenario]]
        name = "an aborted trip is cancelled"
        steps = [
          { create = {} },
          { complete = "book_flight", output.seat = "7A" },
          { complete = "book_room" },
          { complete = "book_room" },
          { event = "abort", expect.tasks.cancel_room = ["ready", "ready"] },
          { complete = "cancel_room", expect.input = { input = { room = 0 }, outcome = "completed" } },
          { complete = "cancel_room", expect.tasks.cancel_flight = "ready" },
          { complete = "cancel_flight", expect = { input.output.seat = "7A", state = "Failed" } },
        ]"#;
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), "trip.toml", TRIP);
    quorate(&["test", &write(dir.path(), "trip.test.toml", scenario)]).check(0, &["err:1 passed"]);
}
