//! Signed proposals.

use quorate_api::proposal::Propose;
use quorate_api::signed::{PURPOSE, SignedText};
use ring::signature::{Ed25519KeyPair, KeyPair as _};

use crate::tests::support::Cluster;

/// The body of a request, and its signature.
fn sign(text: &SignedText, seed: u8) -> (String, String) {
    let text = serde_json::to_string(text).unwrap();
    let pair = Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
    let signature = hex::encode(pair.sign(text.as_bytes()).as_ref());
    (text, signature)
}

#[tokio::test]
async fn only_a_proposal_signed_by_the_caller_is_accepted_and_retries_get_the_first_response() {
    let cluster = Cluster::with_principals(&["proposer", "proposer", "operator"]).await;
    let token = |name: &str| format!("Bearer {name}");
    let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
    let body = format!(r#"{{"public_key":"{}"}}"#, hex::encode(pair.public_key().as_ref()));
    let operator = [("authorization", &*token("p2"))];
    let (status, body) = cluster.send("PUT", "/v1/principals/p0/key", &operator, &body).await;
    assert_eq!(status, 200, "{body}");
    let cluster_id = cluster.node().cluster_id().unwrap().to_string();
    assert!(body.contains(&cluster_id), "{body}");
    let instances = "/v1/machines/lifecycle/instances";
    for id in ["a", "b"] {
        cluster.create("lifecycle", id).await;
    }
    let good = SignedText {
        purpose: PURPOSE.to_owned(),
        cluster: cluster_id,
        by: "p0".to_owned(),
        machine: "lifecycle".to_owned(),
        id: "a".to_owned(),
        proposal: Propose { event: Some("start".to_owned()), ..Propose::default() },
        key: "k".to_owned(),
        until_ms: u64::MAX,
    };
    let propose = async |name: &str,
                         id: &str,
                         (text, signature): &(String, String),
                         more: &[(&str, &str)]| {
        let token = token(name);
        let headers =
            [&[("authorization", token.as_str()), ("quorate-signature", signature)], more].concat();
        cluster.send("POST", &format!("{instances}/{id}/proposals"), &headers, text).await
    };
    let with = |change: &dyn Fn(&mut SignedText), seed| {
        let mut text = good.clone();
        change(&mut text);
        sign(&text, seed)
    };
    let signed = sign(&good, 1);
    let changed = |from: &str, to: &str| (signed.0.replacen(from, to, 1), signed.1.clone());
    for (name, id, request, status, why) in [
        ("p0", "b", &signed, 403, "signed for lifecycle/a"),
        ("p0", "b", &changed("\"a\"", "\"b\""), 403, "invalid signature"),
        ("p0", "a", &changed("start", "stop"), 403, "invalid signature"),
        ("p0", "a", &changed("\"k\"", "\"l\""), 403, "invalid signature"),
        ("p0", "a", &changed("\"until_ms\":1", "\"until_ms\":0"), 400, "invalid signed text"),
        ("p0", "a", &changed("{", "{\"data\":{},"), 400, "unknown field"),
        ("p1", "a", &signed, 403, "signed by p0 but sent by p1"),
        ("p1", "a", &with(&|text| text.by = "p1".to_owned(), 1), 403, "no key"),
        ("p0", "a", &with(&|_| {}, 2), 403, "invalid signature"),
        ("p0", "a", &with(&|text| text.cluster = "c".to_owned(), 1), 403, "another cluster"),
        ("p0", "a", &with(&|text| text.purpose = "p".to_owned(), 1), 400, "purpose"),
        ("p0", "a", &(signed.0.clone(), "00".to_owned()), 400, "128"),
    ] {
        let (actual, body) = propose(name, id, request, &[]).await;
        assert!(actual == status && body.contains(why), "{why}: {actual} {body}");
        assert!(body.contains(r#""applied":"no""#), "it is refused before the log: {body}");
    }
    let (status, body) = propose("p0", "a", &signed, &[("quorate-actor", "bob")]).await;
    assert!(status == 400 && body.contains("not signed"), "{body}");

    // An expired signed proposal is rejected. The expiry is checked in the state machine, and a
    // retry of an applied proposal never reaches the state machine. So such a retry receives its
    // stored reply even after the expiry.
    let expired = with(&|text| (text.until_ms, text.key) = (1, "old".to_owned()), 1);
    let (status, body) = propose("p0", "a", &expired, &[]).await;
    assert!(status == 403 && body.contains("expired"), "{body}");
    let first = propose("p0", "a", &signed, &[]).await;
    assert!(first.0 == 200 && first.1.contains("Running"), "{first:?}");
    assert_eq!(propose("p0", "a", &signed, &[]).await, first);
    let (status, body) = propose("p0", "a", &with(&|text| text.until_ms = 9, 1), &[]).await;
    assert!(status == 409 && body.contains("idempotency_conflict"), "{body}");
    let (_, history) = cluster.send("GET", &format!("{instances}/a/history"), &operator, "").await;
    assert!(history.contains(r#""actor":"p0","request_id":"k","signed":{"#), "{history}");
}
