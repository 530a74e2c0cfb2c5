//! The order of the lines of one instance in a batch.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::tests::support::{Cluster, batch};

/// The creation of an instance of `lifecycle`, and events that are only valid in this order.
fn life(id: &str, events: usize) -> impl Iterator<Item = Value> + use<> {
    let id = id.to_owned();
    let cycle = ["start", "stop", "reset"].into_iter().cycle();
    let create = json!({ "machine": "lifecycle", "id": id });
    let events = cycle
        .take(events)
        .map(move |event| json!({ "machine": "lifecycle", "id": id, "event": event }));
    std::iter::once(create).chain(events)
}

#[tokio::test]
async fn the_lines_of_one_instance_share_log_entries() {
    let cluster = Cluster::one().await;
    for (instances, last_revision) in [(500, 2), (1, 1_000)] {
        let mut responses = Vec::new();
        // On a starved host, the node interrupts a batch that is still open after five seconds.
        for attempt in 0..10 {
            let life = |id| life(&format!("{instances}-{attempt}-{id}"), last_revision - 1);
            responses = cluster
                .run_batch(0, batch(&(0..instances).flat_map(life).collect::<Vec<_>>()))
                .await;
            if responses.iter().all(|line| line["code"] != "no_leader") {
                break;
            }
        }
        let failed = responses
            .iter()
            .find(|line| line["revision"].is_null() || line["outcome"] == "rejected");
        assert_eq!(failed, None);
        assert_eq!(responses[999]["revision"], last_revision);
        let entries: BTreeSet<_> =
            responses.iter().map(|response| response["index"].as_u64().unwrap()).collect();
        assert!(entries.len() <= 16, "{entries:?}");
    }
}

#[tokio::test]
async fn lines_that_do_not_fit_in_one_entry_are_applied_in_order_and_once() {
    const INSTANCES: usize = 2;
    let cluster = Cluster::one().await;
    // Each event costs some thousand units, but little time.
    let source = format!(
        "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\nstates.A.on.go = 'A'\n\
         context.text = {{ type = 'list', items = 'string', default = ['{}'] }}",
        "x".repeat(200_000)
    );
    cluster.define("m", &source).await;
    // More lines than a group holds, so that some are waiting when others are left out.
    let line = |number: usize| {
        let id = (number % INSTANCES).to_string();
        let mut line = json!({ "machine": "m", "id": id, "event": "go", "create": true });
        // A line without a key must be applied once too.
        if id == "0" {
            line["key"] = format!("key-{number}").into();
        }
        line
    };
    let lines: Vec<_> = (0..140).map(line).collect();
    let responses = cluster.run_batch(0, batch(&lines)).await;
    for (number, response) in responses.iter().enumerate() {
        assert_eq!(response["revision"], 2 + number / INSTANCES, "{response}");
    }
    let first = responses.iter().filter(|response| response["index"] == responses[0]["index"]);
    assert!(first.count() < 100, "the budget has not ended the first entry");

    let retries: Vec<_> = lines.into_iter().step_by(INSTANCES).collect();
    let replayed = cluster.run_batch(0, batch(&retries)).await;
    for (replayed, first) in replayed.iter().zip(responses.iter().step_by(INSTANCES)) {
        assert_eq!(replayed["etag"], first["etag"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a long run"]
async fn lines_are_applied_in_order_and_once_while_the_leader_changes() {
    // Small groups, so that many are in flight and instances span several of them.
    let cluster =
        Cluster::new(3).configure(|config| config.limits.max_command_bytes = 1_024).start().await;
    let transfers = std::cell::Cell::new(0);
    let done = std::cell::Cell::new(false);
    let transfer = async {
        while !done.get() {
            cluster.hand_over(transfers.get() % 3 + 1).await;
            transfers.set(transfers.get() + 1);
        }
    };
    let load = async {
        let mut batches_with_two_terms = 0;
        for round in 0..1_000 {
            let lives = (0..20).flat_map(|id| life(&format!("{round}-{id}"), 49));
            let responses = cluster.run_batch(round % 3, batch(&lives.collect::<Vec<_>>())).await;
            for life in responses.chunks(50) {
                // A busy host may refuse lines, but then all that follow for the instance.
                let applied = life.iter().take_while(|line| line.get("outcome").is_some()).count();
                for (revision, line) in (1..).zip(&life[..applied]) {
                    assert!(
                        line["outcome"] != "rejected" && line["revision"] == revision,
                        "{line}"
                    );
                }
                assert!(
                    life[applied..].iter().all(|line| line.get("outcome").is_none()),
                    "{life:?}"
                );
            }
            let terms: BTreeSet<_> =
                responses.iter().filter_map(|line| line["term"].as_u64()).collect();
            batches_with_two_terms += usize::from(terms.len() > 1);
            if batches_with_two_terms == 4 {
                return done.set(true);
            }
        }
        panic!("too few leader changes fell into a batch");
    };
    tokio::join!(transfer, load);
}

#[tokio::test]
async fn no_line_overtakes_one_that_was_refused() {
    let cluster = Cluster::one_with(|config| {
        config.limits.max_command_bytes = 1_024;
        // Pending commands get a sixteenth of the memory.
        config.limits.memory = Some(64 << 10);
    })
    .await;
    // All creations come first, and only a few groups of them are accepted.
    let mut lives: Vec<_> = (0..1_000).map(|id| life(&id.to_string(), 1)).collect();
    let lines: Vec<_> = (0..2_000).map(|line| lives[line % 1_000].next().unwrap()).collect();
    let responses = cluster.run_batch(0, batch(&lines)).await;
    let (creations, events) = responses.split_at(1_000);
    let refused =
        creations.iter().zip(events).filter(|(creation, _)| creation["code"] == "overloaded");
    let codes: BTreeSet<_> = refused.map(|(_, event)| event["code"].as_str()).collect();
    assert_eq!(codes, BTreeSet::from([Some("not_ready")]));
}
