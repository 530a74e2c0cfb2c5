//! `quorate migrate`, and the retry that follows a correction.

use tempfile::TempDir;

use crate::documentation::shell;
use crate::support::dev::Dev;
use crate::support::run::{Run, write};

struct Payroll {
    dev: Dev,
    dir: TempDir,
}

impl Payroll {
    /// Has the instance `payroll/a`, which is in a state that invokes `invoke`.
    fn start(invoke: &str) -> Payroll {
        let dir = tempfile::tempdir().expect("a directory");
        let payroll = Payroll { dev: Dev::start(1, &dir.path().join("data")), dir };
        payroll.apply(1, invoke);
        payroll.run("create payroll/a").check(0, &[]);
        payroll.run("propose payroll/a go").check(0, &[]);
        payroll
    }

    fn apply(&self, version: u64, invoke: &str) {
        let text = format!(
            "format = 1\nmachine = 'payroll'\nversion = {version}\ninitial = 'Draft'
            states.Draft.on.go = 'Paying'\nstates.Paying.invoke = {{ {invoke} }}"
        );
        write(self.dir.path(), "payroll.toml", text);
        self.run("apply payroll.toml").check(0, &[]);
    }

    fn run(&self, command: &str) -> Run {
        shell(&format!("quorate {command}"), self.dir.path(), &self.dev.endpoints)
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_refused_migration_changes_nothing_and_names_the_ways_forward() {
    let payroll = Payroll::start("task = 'pay', forEach = '3', input.n = 'item'");
    for id in ["b", "c", "d"] {
        payroll.run(&format!("create payroll/{id}")).check(0, &[]);
    }
    payroll.apply(2, "task = 'wire', forEach = '4', input.n = 'item'");
    let migrate = |flags: &str| payroll.run(&format!("migrate payroll {flags}"));
    let refusal = [
        "out:(refused)",
        r#"err:payroll/a in Paying cannot go from version 1 to 2: the invocation "pay""#,
        "err:nothing was changed",
        "err:--skip-refused",
        "err:--restart",
    ];
    for flags in ["--dry-run", "", "--force"] {
        migrate(flags).check(3, &refusal);
    }
    migrate("--skip-refused --dry-run").check(0, &["out:Would migrate 3 instances"]);
    migrate(r#"--where 'state == "Drafd"'"#).check(3, &[r#"err:did you mean "Draft""#]);
    migrate(r#"--where 'state == "Draft"' --limit 1"#).check(0, &["out:Migrated 1 instance "]);
    migrate("--skip-refused").check(0, &["out:Migrated 2 instances", "err:payroll/a"]);

    let done = migrate("--restart -o json").check(0, &[]).json();
    let items = &done["rows"][0]["items"];
    assert_eq!([&done["changed"], &items["cancelled"], &items["started"]], [1, 3, 4]);
}

#[test]
#[ignore = "needs server processes"]
fn a_retry_passes_an_explicit_input_to_its_task() {
    let payroll = Payroll::start("task = 'pay', input.cents = '20'");
    payroll.run("task run payroll/pay --max-tasks 1 -- sh -c 'exit 65'").check(0, &[]);
    let incident = payroll.run("get payroll/a -o json").json()["incidents"][0]["id"].take();
    let retry = format!(r#"incident retry payroll {incident} --input '{{"cents":30}}'"#);
    payroll.run(&retry).check(0, &[]);
    let id = payroll.run("task list payroll -o jsonl").json()["id"].take();
    let task = payroll.run(&format!("task get payroll {} -o json", id.as_str().expect("an id")));
    assert_eq!(task.json()["input"]["cents"], 30);
}

#[test]
#[ignore = "needs server processes"]
fn going_back_over_a_field_that_has_a_value_needs_the_flag() {
    let payroll = Payroll::start("task = 'pay', input.n = '1'");
    let first =
        std::fs::read_to_string(payroll.dir.path().join("payroll.toml")).expect("it exists");
    let field = "\ncontext.earned.type = 'int'\nmigrate = { from = 1, assign.earned = '5' }";
    write(payroll.dir.path(), "next.toml", first.replace("version = 1", "version = 2") + field);
    payroll.run("apply next.toml").check(0, &[]);
    let rules = "out:Version 1 passes through the `migrate` rules of version 2.";
    payroll.run("migrate payroll").check(0, &[rules]);

    payroll.run("apply payroll.toml --rollback").check(3, &["err:cannot migrate"]);
    let back = first.replace("version = 1", "version = 3") + "\nmigrate.from = 2";
    write(payroll.dir.path(), "back.toml", back);
    payroll.run("apply back.toml --force").check(0, &[]);
    let refusal = [r#"err:2 to 3 would lose the value of "earned""#, "err:--allow-data-loss"];
    payroll.run("migrate payroll").check(3, &refusal);
    payroll.run("migrate payroll --allow-data-loss").check(0, &["out:Migrated 1 instance "]);
}
