//! Waiting until an instance reaches a state.

use serde_json::{Value, json};

use crate::tests::support::{Cluster, get};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.step = { type = "int", default = 0 }
[states.Queued]
on.touch = "Queued"
on.start = { target = "Running", assign.step = "1" }
[states.Running]
on.finish = { target = "Done", assign.step = "2" }
[states.Done]
type = "final"
retain = "1ms"
[states.Failed]
type = "final"
"#;
const INSTANCE: &str = "/v1/machines/job/instances/1";

/// Returns the cluster and the position from which the job is queued.
async fn queued() -> (Cluster, String) {
    let cluster = Cluster::one().await;
    cluster.define("job", JOB).await;
    assert_eq!(cluster.post("/v1/machines/job/instances", r#"{"id":"1"}"#).await.0, 201);
    let (_, response) = cluster.get(&format!("{INSTANCE}/wait?wait=1ms")).await;
    assert_eq!(response["outcome"], "timed_out");
    let position = response["position"].as_str().unwrap().to_owned();
    (cluster, position)
}

async fn transact(cluster: &Cluster, events: &[&str]) {
    let step = |event| json!({ "machine": "job", "id": "1", "event": event });
    let body = json!({ "steps": events.iter().map(step).collect::<Vec<_>>() });
    assert_eq!(cluster.post("/v1/transactions", &body.to_string()).await.0, 200);
}

fn arrival(outcome: &str, state: &str, step: u64) -> Value {
    json!({
        "outcome": outcome, "state": state, "final": step == 2, "revision": step + 1,
        "context": { "step": step },
    })
}

/// The job passes through `Running` within one entry, and is deleted a millisecond after `Done`.
#[tokio::test]
async fn no_state_is_missed_however_briefly_it_lasts() {
    let (cluster, from) = queued().await;
    let waits = async || {
        let wait = async |query: &str| {
            let path = format!("{INSTANCE}/wait?wait=2m&from={from}{query}");
            cluster.get(&path).await.1
        };
        let all = tokio::join!(wait("&state=Failed,Running"), wait(""), wait("&state=Failed"));
        assert_eq!(all.0, arrival("reached", "Running", 1));
        assert_eq!(all.1, arrival("reached", "Done", 2));
        assert_eq!(all.2, arrival("ended", "Done", 2));
    };
    let change = async {
        cluster.metrics_with("quorate_http_waiting_requests 3").await;
        transact(&cluster, &["start", "finish"]).await;
    };
    tokio::join!(waits(), change);
    cluster.get_until(INSTANCE, |status, _| status == 404).await;
    waits().await;
}

#[tokio::test]
async fn a_wait_catches_up_through_many_changes() {
    let (cluster, from) = queued().await;
    for _ in 0..3 {
        transact(&cluster, &["touch"; 100]).await;
    }
    transact(&cluster, &["start", "finish"]).await;
    let path = format!("{INSTANCE}/wait?wait=1ms&state=Running&from={from}");
    assert_eq!(cluster.get(&path).await.1["revision"], 302);
}

#[tokio::test]
async fn the_current_state_a_deletion_and_bad_input_end_a_wait() {
    let (cluster, from) = queued().await;
    let wait = async |query: &str| cluster.get(&format!("{INSTANCE}/wait?{query}")).await;
    for query in ["state=Queued", &format!("state=Queued&from={from}")] {
        assert_eq!(wait(query).await, (200, arrival("reached", "Queued", 0)));
    }
    let too_many = format!("state={}", ["Done"; 65].join(","));
    for query in ["state=Dnoe", "state=", "wait=soon", "from=x", &too_many] {
        assert_eq!(wait(query).await.0, 400, "{query}");
    }
    let query = format!("wait=2m&from={from}");
    let delete = get(&format!("{INSTANCE}?force&reason=x"));
    let ((_, deleted), _) = tokio::join!(wait(&query), cluster.check(delete.method("DELETE")));
    assert_eq!(deleted, json!({ "outcome": "deleted", "state": "Queued" }));
    assert_eq!(wait("").await.1["code"], "instance_not_found");
}

const CHAT: &str = r#"
format = 1
machine = "chat"
version = 1
initial = "Listening"
context.n = { type = "int", default = 0 }
[states.Listening]
on.ask = { target = "Answering", assign.n = "ctx.n + 1" }
on.hurry = "ignore"
on.close = "Closed"
on.ban = "Banned"
on.break = "Broken"
[states.Answering]
on = { ask = "defer", hurry = "defer", answer = "Answered" }
[states]
Answered.always = "Listening"
Broken = { on.poke.assign.n = "ctx.n", invoke = { task = "repair", input.share = "1 / ctx.n", onDone = "Closed" } }
Closed = { type = "final", output.questions = "ctx.n", retain = "1ms" }
Banned = { type = "final", error = "banned" }
"#;
const CHAT_1: &str = "/v1/machines/chat/instances/1";

/// A cluster with the instance `chat/1`.
struct Chat(Cluster);

impl Chat {
    async fn start() -> Chat {
        let cluster = Cluster::one().await;
        cluster.define("chat", CHAT).await;
        cluster.create("chat", "1").await;
        Chat(cluster)
    }

    async fn propose(&self, event: &str) -> Value {
        let body = json!({ "event": event }).to_string();
        let (status, outcome) = self.0.post(&format!("{CHAT_1}/proposals"), &body).await;
        assert_eq!(status, 200, "{outcome}");
        outcome
    }

    /// Waits from the change with the etag of `write`.
    async fn wait(&self, write: &Value, query: &str) -> Value {
        let etag = write["etag"].as_str().unwrap();
        self.0.get(&format!("{CHAT_1}/wait?from={etag}&{query}")).await.1
    }
}

#[tokio::test]
async fn a_wait_for_a_deferred_event_ends_with_the_transition_of_that_event() {
    let chat = Chat::start().await;
    chat.propose("ask").await;
    chat.propose("ask").await;
    let third = chat.propose("ask").await;
    let query = format!("deferred={}&state=Listening", third["sequence"]);
    chat.propose("answer").await;
    assert_eq!(chat.wait(&third, &format!("{query}&wait=1ms")).await["outcome"], "timed_out");

    let query = format!("{query}&wait=2m");
    let (turn, _) = tokio::join!(chat.wait(&third, &query), chat.propose("answer"));
    assert_eq!([&turn["outcome"], &turn["state"]], ["reached", "Answering"], "{turn}");
    assert_eq!(turn["context"]["n"], 3);
    assert_eq!(turn["processed"]["etag"], chat.0.get(CHAT_1).await.1["etag"]);
}

#[tokio::test]
async fn a_wait_for_a_deferred_event_fails_if_that_causes_no_transition() {
    let chat = Chat::start().await;
    chat.propose("ask").await;
    let hurry = chat.propose("hurry").await;
    chat.propose("answer").await;
    chat.0.get_until(CHAT_1, |_, instance| instance["deferred"].is_null()).await;
    assert_eq!(chat.wait(&hurry, "deferred=0").await["code"], "refused");
}

#[tokio::test]
async fn only_incidents_from_the_index_of_a_write_on_end_its_wait() {
    let chat = Chat::start().await;
    let cause = chat.propose("break").await;
    let later = chat.propose("poke").await;
    let own = chat.wait(&cause, &format!("incidents_from={}&wait=2m", cause["index"])).await;
    assert_eq!(own["outcome"], "incident", "{own}");
    let older = chat.wait(&later, &format!("incidents_from={}&wait=1ms", later["index"])).await;
    assert_eq!(older["outcome"], "timed_out", "{older}");
}

#[tokio::test]
async fn a_wait_returns_the_output_even_after_the_instance_is_deleted() {
    let chat = Chat::start().await;
    let asked = chat.propose("ask").await;
    chat.propose("answer").await;
    let close = async {
        chat.0.metrics_with("quorate_http_waiting_requests 1").await;
        chat.propose("close").await
    };
    let (live, _) = tokio::join!(chat.wait(&asked, "wait=2m"), close);
    assert_eq!(
        (&live["outcome"], &live["output"]),
        (&json!("reached"), &json!({ "questions": 1 }))
    );
    chat.0.get_until(CHAT_1, |status, _| status == 404).await;
    assert_eq!(chat.wait(&asked, "wait=2m").await, live);
}

#[tokio::test]
async fn a_final_state_with_an_error_is_reached_only_if_it_was_named() {
    let chat = Chat::start().await;
    chat.propose("ban").await;
    let (_, any) = chat.0.get(&format!("{CHAT_1}/wait")).await;
    assert_eq!([&any["outcome"], &any["error"]["code"]], ["ended", "banned"], "{any}");
    let (_, named) = chat.0.get(&format!("{CHAT_1}/wait?state=Banned")).await;
    assert_eq!((&named["outcome"], &named["error"]), (&json!("reached"), &any["error"]));
}

#[tokio::test]
async fn waiting_for_a_state_in_which_nothing_rests_is_an_error() {
    let chat = Chat::start().await;
    chat.0.fails(get(&format!("{CHAT_1}/wait?state=Answered")), 400, "invalid_argument").await;
}

#[tokio::test]
async fn a_wait_fails_when_a_migration_renames_its_state() {
    let chat = Chat::start().await;
    // This instance stays behind, so the machine still has the old name.
    chat.0.create("chat", "2").await;
    let renamed = CHAT.replace("version = 1", "version = 2").replace("Banned", "Blocked");
    chat.0.define("chat", &format!("{renamed}[migrate]\nstates.Banned = 'Blocked'")).await;
    let migrate = async {
        chat.0.metrics_with("quorate_http_waiting_requests 1").await;
        let body = json!({ "where": "id == '1'" }).to_string();
        let (status, job) = chat.0.post("/v1/machines/chat/migration", &body).await;
        assert!(status < 300, "{job}");
    };
    let wait = get(&format!("{CHAT_1}/wait?state=Banned&wait=2m"));
    tokio::join!(chat.0.fails(wait, 400, "invalid_argument"), migrate);
}
