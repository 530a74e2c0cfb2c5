//! Continuous backups to a real S3 server.

use std::time::{Duration, Instant};

use quorate_e2e::s3::{ACCESS_KEY, S3, SECRET_KEY};
use quorate_e2e::{Cluster, Server};
use serde_json::Value;

use super::{list, options, rfc3339};
use crate::disks::support::{
    DOCUMENTS, create_documents, define_documents, feed, now_ms, offline, run, send, text,
    wait_for_backup, wait_for_doctor, wait_until,
};
use crate::workload::load::Load;
use crate::workload::random::{Random, env_number};

/// For the full run, set `E2E_OUTAGE_SECONDS=60` and `E2E_RESTORES=20`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs SeaweedFS"]
async fn restores_equal_the_feed_although_leaders_die_and_the_bucket_hangs() {
    const URL: &str = "s3://backups/orders";
    let outage = Duration::from_secs(env_number("E2E_OUTAGE_SECONDS").unwrap_or(0));
    let s3 = S3::start().unwrap();
    let env = &s3.env();
    let more = [("QUORATE_BACKUP__BASE_INTERVAL", "10s"), ("AWS_TIMEOUT", "4s")];
    let mut options = options(3, URL, &more);
    options.env.extend(s3.env());
    let mut cluster = Cluster::start_with(options).unwrap();
    let endpoints = &cluster.endpoints();
    define_documents(cluster.api(0));
    create_documents(cluster.api(0), 0..10);
    wait_for_backup(&cluster);
    let first_ms = now_ms();
    let load = Load::start(&cluster).await;
    let kill_leader = async |cluster: &mut Cluster| {
        let leader = cluster.leader().unwrap();
        cluster.kill(leader).unwrap();
        load.progress().await;
        cluster.start_node(leader).unwrap();
        cluster.wait_ready(leader).unwrap();
    };
    kill_leader(&mut cluster).await;

    s3.pause().unwrap();
    let paused_at = Instant::now();
    wait_for_doctor(&cluster, "the backup fails");
    kill_leader(&mut cluster).await;
    run(endpoints, &["bulk", "delete", "doc", "--all", "--force", "--reason", "a mistake"]);
    while paused_at.elapsed() < outage {
        tokio::time::sleep(Duration::from_secs(5)).await;
        kill_leader(&mut cluster).await;
    }
    let age = |node| cluster.metric(node, "quorate_backup_age_seconds").unwrap();
    wait_until("the backup ages", || (0..3).any(|node| age(node) >= 3));
    s3.resume().unwrap();
    wait_for_backup(&cluster);
    kill_leader(&mut cluster).await;
    load.verify(&cluster).await;
    let last_ms = now_ms();
    // An idle cluster uploads nothing, so only a later write lets the archive cover that moment.
    create_documents(cluster.api(0), 10..11);
    wait_for_backup(&cluster);

    let events = feed(endpoints).await;
    let dump = send(cluster.api(0), "GET", "/v1/config", "").1;
    for text in (0..3).map(|node| cluster.log_text(node).unwrap()).chain([dump]) {
        assert!(!text.contains(ACCESS_KEY) && !text.contains(SECRET_KEY), "{text}");
    }
    // From here on, there is nothing but the bucket.
    drop(cluster);
    let verified = offline(env, &["backup", "verify", URL]);
    assert!(verified.status.success(), "{}", text(&verified));
    assert_eq!(list(env, URL)["ranges"].as_array().unwrap().len(), 1, "the outage has left no gap");

    let time_of = |event: &Value| event["time_ms"].as_u64().unwrap();
    let deletion = events.iter().find(|it| it["machine"] == "doc" && it["outcome"] == "deleted");
    let deleted_ms = time_of(deletion.unwrap());
    let mut random = Random::new(last_ms);
    let span = usize::try_from(last_ms - first_ms).unwrap();
    let moments =
        (1..env_number("E2E_RESTORES").unwrap_or(2)).map(|_| first_ms + random.below(span) as u64);
    for moment in moments.chain([deleted_ms - 1]) {
        let restored = Server::restore(env, URL, &["--to", &rfc3339(moment)]).unwrap();
        let expected = &events[..events.partition_point(|event| time_of(event) <= moment)];
        let found = feed(&restored.api).await;
        println!("{}: {} of {} events", rfc3339(moment), found.len(), events.len());
        assert!(found == expected, "{} events instead of {}", found.len(), expected.len());
        let status = send(&restored.api, "GET", &format!("{DOCUMENTS}/document-7"), "").0;
        assert!(status == 200 || moment >= deleted_ms, "the deletion is undone");
    }

    let first = Server::restore(env, URL, &[]).unwrap();
    let others = [first.join().unwrap(), first.join().unwrap()];
    wait_until("there are three voters", || {
        send(&first.api, "GET", "/v1/cluster", "").1.matches("\"voter\":true").count() == 3
    });
    drop(first);
    let endpoints = format!("{},{}", others[0].api, others[1].api);
    run(&endpoints, &["--timeout", "3m", "create", "lifecycle/after-the-restore"]);
    assert!(feed(&endpoints).await[..events.len()] == events);
}
