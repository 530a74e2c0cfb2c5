//! Simulations show what an instance would do, store nothing, and are bounded.

use serde_json::{Value, json};

use crate::tests::support::Cluster;

const SIMULATE: &str = "/v1/machines/lamp/simulate";
const LAMP: &str = r#"
format = 1
machine = "lamp"
version = 1
initial = "Off"
context.level = { type = "int", default = 0 }
events.press.payload.level = { type = "int" }
states.Off.on.press = { target = "On", guard = "event.level > 0", assign.level = "event.level" }
states.Off.on.blink = "Bright"
states.On.after.1m = "Broken"
states.Bright.after.1s = "Dark"
states.Dark.after.1s = "Bright"
states.Broken = { type = "final", retain = "1h" }
"#;

async fn start() -> Cluster {
    let cluster = Cluster::one().await;
    cluster.define("lamp", LAMP).await;
    cluster
}

fn outcomes(result: &Value) -> Vec<&str> {
    let records = result["records"].as_array().unwrap_or_else(|| panic!("{result}"));
    records.iter().map(|record| record["outcome"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn a_simulation_has_every_record_and_stores_nothing() {
    let cluster = start().await;
    let before = cluster.get("/v1/events").await.1;
    let press = |level| json!({ "event": "press", "data": { "level": level }, "actor": "ann" });
    let mut body = json!({ "steps": [press(0), press(3), { "skip": "90s" }] });
    let result = cluster.post(SIMULATE, &body.to_string()).await.1;
    assert_eq!(outcomes(&result), ["created", "rejected", "committed", "timed_out"]);
    let start_ms = result["records"][0]["time_ms"].as_u64().unwrap();
    assert_eq!(result["records"][3]["time_ms"], start_ms + 60_000);
    assert_eq!(result["time_ms"], start_ms + 90_000);
    assert_eq!(result["records"][2]["actor"], "ann");
    assert_eq!(result["instance"]["context"], json!({ "level": 3 }));
    assert_eq!(result["rejections"][0]["step"], 0);

    // Longer than the instance and the feed are retained.
    body["steps"][2]["skip"] = json!("30d");
    let result = cluster.post(SIMULATE, &body.to_string()).await.1;
    assert_eq!(outcomes(&result), ["created", "rejected", "committed", "timed_out", "deleted"]);
    assert_eq!(result.get("instance"), None);

    body["steps"] = json!([{ "create": { "level": "high" } }]);
    let result = cluster.post(SIMULATE, &body.to_string()).await.1;
    assert!(outcomes(&result).is_empty());
    let [rejection] = &result["rejections"].as_array().unwrap()[..] else { panic!("{result}") };
    assert_eq!(rejection["step"], 0);
    assert_eq!(cluster.get("/v1/events").await.1, before);
}

#[tokio::test]
async fn a_simulation_uses_the_requested_version() {
    let cluster = start().await;
    let second = LAMP.replace("version = 1", "version = 2");
    cluster.define("lamp", &second).await;
    for (query, version) in [("", 2), ("?version=1", 1)] {
        let result = cluster.post(&format!("{SIMULATE}{query}"), "{}").await.1;
        assert_eq!(result["instance"]["version"], version, "{result}");
    }
    assert_eq!(cluster.post(&format!("{SIMULATE}?version=3"), "{}").await.0, 404);
    let result = cluster.post("/v1/machines/lifecycle/simulate", "{}").await.1;
    assert_eq!(result["instance"]["state"], "Init", "{result}");
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn invalid_and_endless_simulations_are_refused() {
    let cluster = start().await;
    for (steps, expected) in [
        (json!([{ "skip": "-1s" }]), "is not a duration"),
        (json!([{ "event": "blink" }, { "event": "blink", "skip": "1s" }]), "step 1: a step"),
        (json!(vec![json!({ "skip": "1s" }); 1_001]), "at most 1000 steps"),
        (json!([{ "until": "2001-01-01" }]), "cannot go back"),
        // On a busy host, the time is up before the limit of records is reached.
        (json!([{ "event": "blink" }, { "skip": "9999d" }]), "the simulation "),
    ] {
        let (status, problem) =
            cluster.post(SIMULATE, &json!({ "steps": steps }).to_string()).await;
        assert!(status == 400 && problem["detail"].to_string().contains(expected), "{problem}");
    }
}
