//! Cluster names and named contexts.

use tempfile::TempDir;

use crate::support::dev::COMMAND_TIMEOUT;
use crate::support::run::{Run, binary, path, write};
use crate::support::server::Server;

/// A user who has the current context `staging`, whose node expects no credentials.
struct User {
    home: TempDir,
    staging: Server,
}

impl User {
    fn new() -> User {
        let home = tempfile::tempdir().expect("a directory");
        let data = path(home.path(), "data");
        let staging = Server::start(&["--data-dir", &data, "--set", "cluster.name=staging"]);
        let user = User { home, staging };
        user.run(&format!("context set staging --endpoint {}", user.staging.api)).check(0, &[]);
        user.run("context use staging").check(0, &[]);
        user
    }

    /// Runs `quorate` with the words of `line`. Those of the form `QUORATE_X=Y` are variables.
    fn run(&self, line: &str) -> Run {
        let (variables, arguments): (Vec<_>, Vec<_>) =
            line.split(' ').partition(|word| word.starts_with("QUORATE_"));
        let mut command = binary(&arguments);
        command.envs(variables.iter().filter_map(|variable| variable.split_once('=')));
        command.env("QUORATE_TIMEOUT", COMMAND_TIMEOUT).env("HOME", self.home.path());
        Run::of(&command.current_dir(self.home.path()).output().expect("the binary runs"))
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_write_is_confirmed_with_the_name_of_the_cluster() {
    let user = User::new();
    user.run("create lifecycle/a").check(0, &["err:cluster: staging\n"]);
    assert_eq!(user.run("get lifecycle/a").check(0, &[]).stderr, "");
    write(user.home.path(), "rows.csv", "id,state\nb,Init\n");
    user.run("import rows.csv --machine lifecycle").check(0, &["err:cluster: staging\n"]);
    user.run("cluster status").check(0, &["err:cluster: staging\n"]);
}

#[test]
#[ignore = "needs server processes"]
fn the_expected_name_comes_from_a_flag_a_variable_or_a_context() {
    let user = User::new();
    let api = &user.staging.api;
    user.run(&format!("context set eu --endpoint {api} --expect-cluster eu")).check(0, &[]);
    for source in ["--expect-cluster eu", "QUORATE_EXPECT_CLUSTER=eu", "--use-context eu"] {
        user.run(&format!("{source} create lifecycle/a"))
            .check(1, &[r#"err:expected the cluster "eu", but this node belongs to "staging""#]);
    }
    user.run("get lifecycle/a").check(5, &[]);
    user.run("--expect-cluster größe get lifecycle/a").check(2, &["err:invalid cluster name"]);
}

/// The token is malformed, so each command that would send it fails.
#[test]
#[ignore = "needs server processes"]
fn credentials_go_only_to_the_endpoints_that_they_belong_to() {
    let user = User::new();
    let api = &user.staging.api;
    write(user.home.path(), "token", "ä");
    user.run(&format!("context set other --endpoint {api} --token-file token")).check(0, &[]);
    user.run("context use other").check(0, &[]);
    user.run("machine list").check(2, &["err:invalid token"]);
    user.run(&format!("QUORATE_ENDPOINTS={api} machine list")).check(0, &[]);
    user.run(&format!("QUORATE_CONTEXT=other --endpoint {api} machine list")).check(0, &[]);
    user.run("QUORATE_CONTEXT=staging QUORATE_TOKEN=ä QUORATE_CERTS=missing machine list")
        .check(0, &["err:QUORATE_TOKEN is ignored", "err:QUORATE_CERTS is ignored"]);
    user.run("QUORATE_ENDPOINTS=, --use-context staging machine list").check(0, &[]);
    user.run("QUORATE_CONTEXT= machine list").check(2, &["err:no context"]);
    for both in ["--use-context other --endpoint a", "QUORATE_CONTEXT=other QUORATE_ENDPOINTS=a"] {
        user.run(&format!("{both} machine list")).check(2, &["err:exclude each other"]);
    }
}

#[test]
#[ignore = "needs server processes"]
fn the_program_of_a_worker_reaches_the_cluster_of_the_worker() {
    let user = User::new();
    let job = "format = 1\nmachine = 'job'\nversion = 1\ninitial = 'New'\ntasks.work = {}\n\
               states.New.invoke = { task = 'work', onDone = 'Done' }\nstates.Done.type = 'final'";
    write(user.home.path(), "job.toml", job);
    user.run("apply job.toml").check(0, &[]);
    user.run("create job/a").check(0, &[]);
    user.run("context set other --endpoint a --token-file job.toml").check(0, &[]);
    let worker = "QUORATE_CONTEXT=other --use-context staging task run job/work --max-tasks 1";
    let program = env!("CARGO_BIN_EXE_quorate");
    user.run(&format!("{worker} -- {program} create lifecycle/b -o json")).check(0, &[]);
    user.run("get lifecycle/b").check(0, &[]);
}

#[test]
#[ignore = "needs server processes"]
fn contexts_are_listed_and_deleted() {
    let user = User::new();
    user.run("context list").check(0, &["out:*        staging"]);
    user.run("context set eu").check(2, &["err:needs --endpoint"]);
    user.run("context use eu").check(2, &["err:there is no context `eu`"]);
    user.run("context delete staging").check(0, &[]);
    let saved = user.run("context list -o json").json();
    assert_eq!(saved, serde_json::json!({ "current": null, "contexts": {} }));
    write(user.home.path(), ".config/quorate/contexts.json", "{");
    user.run("machine list").check(1, &["err:contexts.json"]);
}
