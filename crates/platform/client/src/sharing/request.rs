//! Sends some calls to one endpoint after another, until they are answered or have to back off.
//! Each attempt is built anew, from the calls that still want it.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::StatusCode;
use tokio::sync::oneshot;

use super::call::{Call, Verdict};
use super::format::{Answer, Format};
use crate::client::Round;
use crate::http::{CallTime, RawResponse, Signals, lock};
use crate::retry::attempts::Attempts;
use crate::{AttemptError, AttemptErrorKind, Client, ClientError, Endpoint};

/// A call, and the way back to its caller.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) call: Arc<Call>,
    pub(super) verdict: oneshot::Sender<Verdict>,
}

struct Request<'a> {
    client: &'a Client,
    format: Format,
    /// The calls without a verdict, by number.
    members: BTreeMap<u64, Member>,
    signals: Signals,
}

pub(super) async fn send(client: &Client, format: Format, members: Vec<Member>) {
    let mut attempts = Attempts::exhausted(client.endpoints().len());
    for member in &members {
        attempts.include(&lock(&member.call.attempts), client.retry_policy());
    }
    let members = members.into_iter().map(|member| (member.call.number, member)).collect();
    Request { client, format, members, signals: Signals::default() }.run(attempts).await;
}

impl Request<'_> {
    async fn run(mut self, mut attempts: Attempts) {
        let rounds_before = attempts.failed_rounds.clone();
        let template = self.format.operation([]);
        while !self.members.is_empty() {
            let bytes = self.members.values().map(|member| member.call.bytes()).sum();
            let attempt = |position, endpoint, time| self.attempt(position, endpoint, time);
            let round =
                self.client.try_endpoints(&template, bytes, &mut attempts, &self.signals, attempt);
            let round = tokio::select! {
                biased;
                () = self.all_gone() => None,
                round = round => Some(round),
            };
            match round {
                Some(Round::Answered(response, sent)) => {
                    self.on_response(response, &sent, &mut attempts);
                }
                Some(Round::Failed { .. }) => {
                    let pause = self.signals.pause().unwrap_or_default();
                    let failure = Arc::new(attempts.shared_failure(&rounds_before, pause));
                    self.dismiss_all(|| Verdict::BackOff(Arc::clone(&failure)));
                }
                None => return self.client.on_abandoned(&attempts),
            }
        }
    }

    async fn all_gone(&self) {
        for member in self.members.values() {
            member.call.gone.cancelled().await;
        }
    }

    /// Returns the response, and the calls that were sent.
    async fn attempt(
        &self,
        position: usize,
        endpoint: Endpoint,
        time: CallTime,
    ) -> Result<(RawResponse, Vec<Arc<Call>>), AttemptErrorKind> {
        let begin = |Member { call, .. }: &Member| {
            let mut attempts = lock(&call.attempts);
            (attempts.has_time() && !call.gone.is_cancelled())
                .then(|| (Arc::clone(call), attempts.begin(&call.operation, position)))
        };
        let (sent, times): (Vec<_>, Vec<_>) = self.members.values().filter_map(begin).unzip();
        let shared;
        let (operation, time) = match &sent[..] {
            // The last callers are about to leave, which ends the request.
            [] => std::future::pending().await,
            [call] => (&call.operation, times[0]),
            calls => {
                let items = calls.iter().zip(&times).map(|(call, time)| (&call.item, time.age));
                shared = self.format.operation(items);
                (&shared, time)
            }
        };
        let result = self.client.transport().send(&endpoint, operation, time, &self.signals).await;
        if let Err(kind) = &result {
            let endpoint = endpoint.authority().to_owned();
            let failure = AttemptError { endpoint, kind: kind.clone() };
            sent.iter().for_each(|call| call.on_failure(position, failure.clone()));
        }
        Ok((result?, sent))
    }

    /// Hands out the answers. The calls that remain move to the next endpoint.
    fn on_response(
        &mut self,
        mut response: RawResponse,
        sent: &[Arc<Call>],
        attempts: &mut Attempts,
    ) {
        let position = attempts.last;
        let endpoint = response.endpoint.clone();
        let answers = if sent.len() == 1 {
            Ok(vec![Answer::Final(response)])
        } else if response.status == StatusCode::PAYLOAD_TOO_LARGE {
            for call in sent {
                lock(&call.attempts).on_response(&call.operation, position);
                self.dismiss(call, Verdict::Alone);
            }
            Ok(Vec::new())
        } else {
            self.format.split(&mut response, sent.len())
        };
        let answers = match answers {
            Ok(answers) => answers,
            Err(detail) => {
                let applied = sent[0].operation.applied_if_in_doubt();
                let error = ClientError::InvalidResponse { endpoint, detail, applied };
                sent.iter().for_each(|call| self.dismiss(call, Verdict::Failed(error.clone())));
                return self.dismiss_all(|| Verdict::Requeue);
            }
        };

        let has_progressed = answers.iter().any(|answer| matches!(answer, Answer::Final(_)));
        let mut main_failure = None;
        for (call, answer) in sent.iter().zip(answers) {
            let (kind, verdict) = match answer {
                // A line is longer than the body of the same call, which may still be within the limit.
                Answer::Final(RawResponse { status: 413, is_problem: true, .. })
                    if sent.len() > 1 =>
                {
                    lock(&call.attempts).on_response(&call.operation, position);
                    (None, Some(Verdict::Alone))
                }
                Answer::Final(response) => (None, Some(Verdict::Answered(position, response))),
                Answer::Unprocessed => (None, Some(Verdict::Requeue)),
                Answer::Missing(AttemptErrorKind::ResponseTooLarge(_)) => {
                    (None, Some(Verdict::Alone))
                }
                // As long as each response brings some answers, a cut uses up no attempt.
                Answer::Missing(kind) => (Some(kind), has_progressed.then_some(Verdict::Requeue)),
                Answer::Transient(kind) => (Some(kind), None),
            };
            if let Some(kind) = kind {
                let failure = AttemptError { endpoint: endpoint.clone(), kind };
                call.on_failure(position, failure.clone());
                // An overload decides, because it makes the request back off.
                if main_failure.is_none() || failure.is_overload() {
                    main_failure = Some(failure);
                }
            }
            if let Some(verdict) = verdict {
                self.dismiss(call, verdict);
            }
        }
        // The response has ended any hedged attempts.
        for Member { call, .. } in self.members.values() {
            lock(&call.attempts).abandon_open(&call.operation);
        }
        match main_failure {
            Some(failure) => self.client.on_failure(attempts, failure),
            None => self.dismiss_all(|| Verdict::Requeue),
        }
    }

    fn dismiss(&mut self, call: &Call, verdict: Verdict) {
        if let Some(member) = self.members.remove(&call.number) {
            let _ = member.verdict.send(verdict);
        }
    }

    fn dismiss_all(&mut self, verdict: impl Fn() -> Verdict) {
        for member in std::mem::take(&mut self.members).into_values() {
            let _ = member.verdict.send(verdict());
        }
    }
}
