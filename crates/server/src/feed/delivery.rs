//! Webhooks: the routes under `/v1/webhooks`, and the delivery of events to each webhook's URL.
//! The leader sends the events in order, and stores its progress in the replicated state about once a second.
//! So after a leader change a webhook may get some events twice, but it never misses an event.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum_core::response::Response;
use bytes::Bytes;
use http_body_util::Full;
use hyper::http::{HeaderMap, Request, StatusCode, Uri, header};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use quorate_api::problem::ProblemCode;
use quorate_api::signed::to_hex;
use quorate_api::webhooks::{SetWebhook, WebhookChanged, WebhookList, WebhookState, WebhookStatus};
use quorate_client::{Breaker, BreakerPolicy, Jitter, RetryPolicy};
use quorate_machine::{
    Command, FeedEvent, MAX_WEBHOOK_ERROR_BYTES, Place, Registry, Reply, TableChanged, TableOutcome, Webhook,
    WebhookChange,
};
use quorate_tls::ClientTls;
use ring::hmac;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::app::App;
use crate::call::{Call, WriteHeaders};
use crate::feed::{End, Reader};
use crate::problem::{Failure, json};
use crate::task::boxed;
use crate::translate;

/// `GET /v1/webhooks`: lists all webhooks with their delivery progress.
pub(crate) async fn list(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["consistency", "timeout"])?;
    let word = app.feed_word().await;
    let read = app.read(&call, |registry| Ok(progress(registry))).await?;
    read.answer(|progress| Ok(WebhookList { webhooks: statuses(&app, progress, word) }))
}

/// Each webhook with its name and its lag, and the start of the feed.
type Progress = (Vec<(String, Webhook, u64)>, Place);

pub(crate) fn progress(registry: &Registry) -> Progress {
    let webhooks = registry.webhooks();
    let webhooks = webhooks
        .iter()
        .map(|(name, webhook)| (name.to_owned(), webhook.clone(), registry.feed_len_after(webhook.place)));
    (webhooks.collect(), registry.feed_start().unwrap_or_default())
}

/// `word` identifies this cluster's feed; see [`App::feed_word`].
pub(crate) fn statuses(app: &App, (webhooks, start): Progress, word: u32) -> Vec<WebhookStatus> {
    let status = |(name, webhook, lag): (String, Webhook, u64)| {
        let Webhook { url, filter, place, is_paused, cluster, error, .. } = webhook;
        let state = match is_paused {
            true => WebhookState::Paused,
            false if cluster != word => WebhookState::Restored,
            false if place < start => WebhookState::Compacted,
            false => WebhookState::Active,
        };
        WebhookStatus { name, url, filter, state, position: app.position(place), lag, error }
    };
    webhooks.into_iter().map(status).collect()
}

/// `PUT /v1/webhooks/{name}`: adds a webhook or replaces its settings.
pub(crate) async fn set(app: App, call: Call) -> Result<Response, Failure> {
    let SetWebhook { url, filter, paused, from } = call.json()?;
    check_url(&url).map_err(|what| Failure::invalid_argument(format!("`url`: {what}"), URL_HINT))?;
    // Call `app.place` even if the client gave no start position, because the call also starts the change feed if necessary. The code below needs the
    // hash that identifies the feed, and only a started feed has that hash.
    let place = app.place(from).await?;
    let place = from.map(|_| place);
    let cluster = app.feed_word().await;
    change(&app, &call, WebhookChange::Set { url, filter, is_paused: paused, cluster, place }).await
}

/// `DELETE /v1/webhooks/{name}`: removes a webhook.
pub(crate) async fn remove(app: App, call: Call) -> Result<Response, Failure> {
    call.no_body()?;
    change(&app, &call, WebhookChange::Remove).await
}

async fn change(app: &App, call: &Call, change: WebhookChange) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let name = call.path("name");
    let command = Command::Webhook { name: name.clone(), change };
    if let Err(rejection) = translate::check(&command)? {
        return Err(Failure::new(ProblemCode::TooLarge, rejection.detail, "write less"));
    }
    let proposed = app.propose(call.write_headers()?, command, false, call.timeout()?).await;
    let Reply::Table(TableChanged { outcome, index, .. }) =
        proposed.map_err(|error| Failure::propose(&error))?.reply
    else {
        return Err(translate::strange_reply());
    };
    match outcome {
        TableOutcome::Done => Ok(json(200, &WebhookChanged { name, index })),
        TableOutcome::Unknown => {
            let what = format!("there is no webhook {name}");
            Err(Failure::new(ProblemCode::Refused, what, "`GET /v1/webhooks` lists all"))
        }
        TableOutcome::LimitReached { max_len } => {
            let what = format!("there are {max_len} webhooks, and no more are allowed");
            Err(Failure::new(ProblemCode::LimitReached, what, "delete those that are not used"))
        }
        TableOutcome::AlreadyExists
        | TableOutcome::Invalid
        | TableOutcome::Forbidden
        | TableOutcome::NoOperator
        | TableOutcome::Lockout => Err(translate::strange_reply()),
    }
}

fn check_url(url: &str) -> Result<Uri, String> {
    let uri: Uri = url.parse().map_err(|error| format!("{error}"))?;
    match uri.scheme_str() {
        // Refuse a URL with credentials, because `GET /v1/webhooks` shows the URL to all operators.
        _ if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) => {
            Err("it has a user or a password, which a webhook does not send".to_owned())
        }
        Some("http" | "https") if uri.host().is_some_and(|host| !host.is_empty()) => Ok(uri),
        _ => Err("it is no address of a web server".to_owned()),
    }
}

const URL_HINT: &str = "write it as in https://example.com/events";

/// The HTTP client and the signing key that the deliveries to all webhooks share.
#[derive(Clone)]
struct Courier {
    app: App,
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    secret: Option<hmac::Key>,
}

/// The background task that delivers events to webhooks. It delivers only while this node is the leader.
pub(crate) async fn run(app: App) {
    let (roots, secret) = (app.webhooks.roots.clone(), app.webhooks.secret.as_deref());
    let tls = ClientTls::public(&roots).unwrap_or_else(|error| {
        tracing::debug!(%error, "webhooks with https:// will fail: set webhooks.roots");
        ClientTls::default()
    });
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls.config()).https_or_http().enable_http1();
    let client = Client::builder(TokioExecutor::new()).build(connector.build());
    let secret = secret.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
    let courier = Courier { app: app.clone(), client, secret };
    // Dropping the `JoinSet` aborts its tasks.
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<String, (u64, CancellationToken)>::new());
    loop {
        let webhooks =
            app.node.read_stale(Registry::webhooks).await.map(|found| found.value).unwrap_or_default();
        let leads = app.node.inspect(|status| status.is_leader());
        let word = app.feed_word().await;
        let is_active = |webhook: &Webhook| leads && !webhook.is_paused && webhook.cluster == word;
        running.retain(|name, (generation, ends)| {
            let stays = webhooks
                .get(name)
                .is_some_and(|webhook| is_active(webhook) && webhook.generation == *generation);
            if !stays {
                ends.cancel();
            }
            stays
        });
        for (name, webhook) in webhooks.iter().filter(|(_, webhook)| is_active(webhook)) {
            if !running.contains_key(name) {
                let ends = CancellationToken::new();
                tasks.spawn(boxed(courier.clone().deliver(name.to_owned(), webhook.clone(), ends.clone())));
                running.insert(name.to_owned(), (webhook.generation, ends));
            }
        }
        while tasks.try_join_next().is_some() {}
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

impl Courier {
    /// Delivers the events of one webhook until an operator changes it or another node leads.
    async fn deliver(self, name: String, webhook: Webhook, ends: CancellationToken) {
        let mut reader = Reader::new(&self.app, webhook.filter.clone(), webhook.place);
        let (mut reported, mut due) = (webhook.place, Instant::now() + REPORT_INTERVAL);
        // The position of the last event that the receiver has accepted.
        let mut delivered = webhook.place;
        loop {
            tokio::select! {
                event = reader.next() => match event {
                    Ok(event) => {
                        let before = reported.max(delivered);
                        if ends.run_until_cancelled(self.insist(&name, &webhook, &event, before)).await.is_none() {
                            return self.report(&name, &webhook, before, None).await;
                        }
                        delivered = event.place();
                    }
                    Err(End::Gone) => {
                        let what = "its next event is no longer kept: give it a new position".to_owned();
                        return self.report(&name, &webhook, reported, Some(what)).await;
                    }
                    Err(End::Failed) => return,
                },
                () = tokio::time::sleep_until(due) => reader.pass(),
                () = ends.cancelled() => return self.report(&name, &webhook, reader.place, None).await,
            }
            if Instant::now() >= due {
                due = Instant::now() + REPORT_INTERVAL;
                if reader.place > reported {
                    reported = reader.place;
                    self.report(&name, &webhook, reported, None).await;
                }
            }
        }
    }

    /// Sends one event, and retries until the receiver accepts it. `before`: the position up to which events were already delivered.
    async fn insist(&self, name: &str, webhook: &Webhook, event: &FeedEvent, before: Place) {
        let Ok(body) = self.app.event(event).map(|event| serde_json::to_string(&event)) else { return };
        let (body, started) = (Bytes::from(body.unwrap_or_default()), Instant::now());
        let (mut breaker, mut jitter, mut told) = (Breaker::new(BREAKER), Jitter::from_entropy(), None);
        for failed in 1.. {
            let sent = self.send(webhook, event, body.clone()).await;
            self.app.telemetry.webhooks.count_attempt(&sent);
            let Err(error) = sent else { return };
            if told.as_ref() != Some(&error) {
                tracing::warn!(webhook = name, error, "cannot deliver an event to a webhook");
                self.report(name, webhook, before, Some(error.clone())).await;
                told = Some(error);
            }
            breaker.on_failure(started.elapsed());
            tokio::time::sleep(jitter.up_to(RETRY.delay_bound(failed))).await;
            while !breaker.enter(started.elapsed()) {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        }
    }

    /// Makes one attempt to send an event to the webhook's URL.
    async fn send(&self, webhook: &Webhook, event: &FeedEvent, body: Bytes) -> Result<(), String> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut request = Request::post(&webhook.url)
            .header(header::CONTENT_TYPE, "application/json")
            .header("quorate-event", self.app.position(event.place()).to_string());
        if let Some(secret) = &self.secret {
            let text = [since.to_string().as_bytes(), b".", &body].concat();
            let signature = to_hex(hmac::sign(secret, &text).as_ref());
            request = request.header("quorate-signature", format!("t={since},v1={signature}"));
        }
        let request = request.body(Full::new(body)).map_err(|error| error.to_string())?;
        let answer = tokio::time::timeout(SEND_TIMEOUT, self.client.request(request)).await;
        let answer = answer.map_err(|_| format!("no answer within {} s", SEND_TIMEOUT.as_secs()))?;
        let answer = answer.map_err(|error| deepest(&error))?;
        if answer.status().is_success() { Ok(()) } else { Err(refusal(answer.status(), answer.headers())) }
    }

    async fn report(&self, name: &str, webhook: &Webhook, place: Place, error: Option<String>) {
        let error = error.map(|mut error| {
            let end = (0..=MAX_WEBHOOK_ERROR_BYTES).rev().find(|end| error.is_char_boundary(*end));
            error.truncate(end.unwrap_or_default());
            error
        });
        let change = WebhookChange::Report { generation: webhook.generation, place, error };
        let headers = WriteHeaders::default();
        // Errors are ignored: the next progress report replaces a lost report.
        let _ =
            self.app.propose(headers, Command::Webhook { name: name.to_owned(), change }, false, None).await;
    }
}

fn refusal(status: StatusCode, headers: &HeaderMap) -> String {
    let to = headers.get(header::LOCATION).and_then(|to| to.to_str().ok());
    match to {
        Some(to) => format!("it answers {status} and names {to}: webhooks do not follow that"),
        None => format!("it answers {status}"),
    }
}

/// The message of the innermost cause. The outer errors only say that the request failed.
fn deepest(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(inner) = last.source() {
        last = inner;
    }
    last.to_string()
}

const RETRY: RetryPolicy = RetryPolicy::new()
    .with_max_attempts(u32::MAX)
    .with_backoff(Duration::from_millis(200), Duration::from_secs(30));
const BREAKER: BreakerPolicy = BreakerPolicy::new()
    .with_max_failures(8)
    .with_open_time(Duration::from_secs(10), Duration::from_secs(60));
/// The interval in which the leader looks for changed webhooks.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which the leader records a webhook's delivery progress in the replicated state.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of one HTTP request to a webhook.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
