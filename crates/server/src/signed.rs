//! Signed proposals: their verification before they enter the log, and their presentation in a history.

use quorate::RequestId;
use quorate_api::header::{IDEMPOTENCY_KEY, QUORATE_ACTOR, QUORATE_REQUEST};
use quorate_api::history::HistoryRecord;
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::signed::{SignedText, from_hex};
use quorate_machine::{CheckError, SignedProposal};

use crate::access::table;
use crate::app::App;
use crate::call::Call;
use crate::problem::Failure;

/// Parses a signed proposal and verifies its signature. Only the state machine checks the expiry time.
/// So a retry of an applied proposal gets the original reply, even after the proposal has expired.
pub(crate) async fn admit(
    app: &App,
    call: &Call,
    signature: &str,
) -> Result<(SignedProposal, RequestId), Failure> {
    for name in [IDEMPOTENCY_KEY, QUORATE_REQUEST, QUORATE_ACTOR] {
        if call.header(name)?.is_some() {
            return Err(Failure::invalid_argument(
                format!("the header {name} is not signed"),
                "leave it out: the signed text has the key and the name of the signer",
            ));
        }
    }
    // `Call::json` also refuses duplicate JSON keys, which two programs could read differently.
    let SignedText { machine, id, by, .. } = call.json()?;
    let signature = from_hex(signature).ok_or_else(|| {
        Failure::invalid_argument(
            "Quorate-Signature is not an Ed25519 signature",
            "send 64 bytes as 128 lower-case hex digits",
        )
    })?;
    let text = String::from_utf8_lossy(&call.body).into_owned();
    let signed = SignedProposal { text, signature };
    let statement = signed.parse().map_err(|error| match error {
        CheckError::Malformed { .. } => Failure::invalid_argument(error.to_string(), FORM),
        CheckError::TooLarge { .. } => {
            Failure::new(ProblemCode::TooLarge, error.to_string(), "send less data")
        }
    })?;
    if (&machine, &id) != (&call.path("machine"), &call.path("id")) {
        return Err(forbidden(format!("the proposal was signed for {machine}/{id}")));
    }
    if let Some(caller) = call.caller.as_ref().filter(|caller| caller.name != by) {
        return Err(forbidden(format!("{by} signed the proposal, and {} sent it", caller.name)));
    }
    let table = table(app).await.map_err(|error| Failure::read(&error))?;
    signed.verify(&statement, &table).map_err(|error| forbidden(error.to_string()))?;
    Ok((signed, statement.request_id()))
}

/// Fills in the actor, the request id and the data of a history record from its signed text, if it has one.
pub(crate) fn complete(record: &mut HistoryRecord) -> Result<(), Failure> {
    let Some(proof) = &record.signed else { return Ok(()) };
    let text: SignedText = serde_json::from_str(&proof.text).map_err(|error| {
        tracing::error!(%error, "the signed text of a history record cannot be read");
        Failure::internal(WasApplied::No)
    })?;
    (record.actor, record.request_id, record.data) = (Some(text.by), Some(text.key), text.proposal.data);
    Ok(())
}

fn forbidden(detail: String) -> Failure {
    Failure::new(ProblemCode::Forbidden, detail, FORM)
}

const FORM: &str = "`quorate propose --sign KEYFILE` signs correctly; docs/http.md describes the text";

#[cfg(test)]
mod tests {
    use quorate_api::proposal::Propose;
    use quorate_api::signed::{PURPOSE, SignedText, to_hex};
    use ring::signature::{Ed25519KeyPair, KeyPair as _};

    use crate::routes::tests::Guarded;

    /// The body of a request, and its signature.
    fn sign(text: &SignedText, seed: u8) -> (String, String) {
        let text = serde_json::to_string(text).unwrap();
        let pair = Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
        let signature = to_hex(pair.sign(text.as_bytes()).as_ref());
        (text, signature)
    }

    #[tokio::test]
    async fn only_the_signed_proposal_of_the_caller_is_admitted_and_its_copies_get_the_first_answer() {
        let roles = ["proposer", "proposer", "operator"].map(|role| role.parse().unwrap());
        let guarded = Guarded::start(&roles).await;
        let token = |name: &str| format!("Bearer {name}");
        let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let body = format!(r#"{{"public_key":"{}"}}"#, to_hex(pair.public_key().as_ref()));
        let operator = [("authorization", &*token("p2"))];
        let (status, body) = guarded.ask("PUT", "/v1/principals/p0/key", &operator, &body).await;
        assert_eq!(status, 200, "{body}");
        let cluster = guarded.server.node().cluster_id().unwrap().to_string();
        assert!(body.contains(&cluster), "{body}");
        let instances = "/v1/machines/lifecycle/instances";
        for id in ["a", "b"] {
            let (status, _) = guarded.ask("POST", instances, &operator, &format!(r#"{{"id":"{id}"}}"#)).await;
            assert_eq!(status, 201);
        }
        let good = SignedText {
            purpose: PURPOSE.to_owned(),
            cluster,
            by: "p0".to_owned(),
            machine: "lifecycle".to_owned(),
            id: "a".to_owned(),
            proposal: Propose { event: Some("start".to_owned()), ..Propose::default() },
            key: "k".to_owned(),
            until_ms: u64::MAX,
        };
        let ask =
            async |name: &str, id: &str, (text, signature): &(String, String), more: &[(&str, &str)]| {
                let token = token(name);
                let headers =
                    [&[("authorization", token.as_str()), ("quorate-signature", signature)], more].concat();
                guarded.ask("POST", &format!("{instances}/{id}/proposals"), &headers, text).await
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
            ("p0", "b", &changed("\"a\"", "\"b\""), 403, "does not fit"),
            ("p0", "a", &changed("start", "stop"), 403, "does not fit"),
            ("p0", "a", &changed("\"k\"", "\"l\""), 403, "does not fit"),
            ("p0", "a", &changed("\"until_ms\":1", "\"until_ms\":0"), 400, "cannot be read"),
            ("p0", "a", &changed("{", "{\"data\":{},"), 400, "unknown field"),
            ("p1", "a", &signed, 403, "p0 signed the proposal, and p1 sent it"),
            ("p1", "a", &with(&|text| text.by = "p1".to_owned(), 1), 403, "no key"),
            ("p0", "a", &with(&|_| {}, 2), 403, "does not fit"),
            ("p0", "a", &with(&|text| text.cluster = "c".to_owned(), 1), 403, "another cluster"),
            ("p0", "a", &with(&|text| text.purpose = "p".to_owned(), 1), 400, "purpose"),
            ("p0", "a", &(signed.0.clone(), "00".to_owned()), 400, "128"),
        ] {
            let (told, body) = ask(name, id, request, &[]).await;
            assert!(told == status && body.contains(why), "{why}: {told} {body}");
            assert!(body.contains("no"), "it is refused before the log: {body}");
        }
        let (status, body) = ask("p0", "a", &signed, &[("quorate-actor", "bob")]).await;
        assert!(status == 400 && body.contains("not signed"), "{body}");

        // An expired signed proposal is rejected. The expiry is checked in the state machine, and a retry of an applied proposal never reaches the
        // state machine. So such a retry gets its stored reply even after the expiry.
        let expired = with(&|text| (text.until_ms, text.key) = (1, "old".to_owned()), 1);
        let (status, body) = ask("p0", "a", &expired, &[]).await;
        assert!(status == 403 && body.contains("time limit"), "{body}");
        let first = ask("p0", "a", &signed, &[]).await;
        assert!(first.0 == 200 && first.1.contains("Running"), "{first:?}");
        assert_eq!(ask("p0", "a", &signed, &[]).await, first);
        let (status, body) = ask("p0", "a", &with(&|text| text.until_ms = 9, 1), &[]).await;
        assert!(status == 409 && body.contains("idempotency_conflict"), "{body}");
        let (_, history) = guarded.ask("GET", &format!("{instances}/a/history"), &operator, "").await;
        assert!(history.contains(r#""actor":"p0","request_id":"k","signed":{"#), "{history}");
        guarded.server.shutdown().await;
    }
}
