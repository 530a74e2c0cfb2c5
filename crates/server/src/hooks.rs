//! Webhooks: the routes under `/v1/hooks`, and the delivery of events to each hook's URL.
//! The leader sends the events in order, and stores its progress in the replicated state about once a second.
//! So after a leader change a hook may get some events twice, but it never misses an event.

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
use quorate_api::hooks::{HookChanged, HookList, HookState, HookStatus, SetHook};
use quorate_api::problem::ProblemCode;
use quorate_api::signed::to_hex;
use quorate_client::{Breaker, BreakerPolicy, Jitter, RetryPolicy};
use quorate_machine::{
    Command, FEED_LEVEL, FeedEvent, HOOK_ERROR_BYTES_MAX, Hook, HookChange, Place, Registry, Reply,
    TableChanged, TableOutcome,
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

/// `GET /v1/hooks`: lists all hooks with their delivery progress.
pub(crate) async fn list(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["consistency", "timeout"])?;
    let word = app.feed_word().await;
    let read = app.read(&call, |registry| Ok(progress(registry))).await?;
    read.answer(|progress| Ok(HookList { hooks: statuses(&app, progress, word) }))
}

/// Each hook with its name and its lag, and the start of the feed.
type Progress = (Vec<(String, Hook, u64)>, Place);

pub(crate) fn progress(registry: &Registry) -> Progress {
    let hooks = registry.hooks();
    let hooks =
        hooks.iter().map(|(name, hook)| (name.to_owned(), hook.clone(), registry.feed_len_after(hook.place)));
    (hooks.collect(), registry.feed_start().unwrap_or_default())
}

/// `word` identifies this cluster's feed; see [`App::feed_word`].
pub(crate) fn statuses(app: &App, (hooks, start): Progress, word: u32) -> Vec<HookStatus> {
    let status = |(name, hook, lag): (String, Hook, u64)| {
        let Hook { url, filter, place, is_paused, cluster, error, .. } = hook;
        let state = match is_paused {
            true => HookState::Paused,
            false if cluster != word => HookState::Restored,
            false if place < start => HookState::Compacted,
            false => HookState::Active,
        };
        HookStatus { name, url, filter, state, position: app.position(place), lag, error }
    };
    hooks.into_iter().map(status).collect()
}

/// `PUT /v1/hooks/{name}`: adds a hook or replaces its settings.
pub(crate) async fn set(app: App, call: Call) -> Result<Response, Failure> {
    let SetHook { url, filter, paused, from } = call.json()?;
    check_url(&url).map_err(|what| Failure::malformed(format!("`url`: {what}"), URL_HINT))?;
    app.needs_level("hooks need", FEED_LEVEL).await?;
    // Call `app.place` even if the client gave no start position, because the call also starts the change feed if necessary. The code below needs the
    // hash that identifies the feed, and only a started feed has that hash.
    let place = app.place(from).await?;
    let place = from.map(|_| place);
    let cluster = app.feed_word().await;
    change(&app, &call, HookChange::Set { url, filter, is_paused: paused, cluster, place }).await
}

/// `DELETE /v1/hooks/{name}`: removes a hook.
pub(crate) async fn remove(app: App, call: Call) -> Result<Response, Failure> {
    call.no_body()?;
    app.needs_level("hooks need", FEED_LEVEL).await?;
    change(&app, &call, HookChange::Remove).await
}

async fn change(app: &App, call: &Call, change: HookChange) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let name = call.path("name");
    let command = Command::Hook { name: name.clone(), change };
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
        TableOutcome::Done => Ok(json(200, &HookChanged { name, index })),
        TableOutcome::Unknown => {
            let what = format!("there is no hook {name}");
            Err(Failure::new(ProblemCode::Refused, what, "`GET /v1/hooks` lists all"))
        }
        TableOutcome::LimitReached { len_max } => {
            let what = format!("there are {len_max} hooks, and no more are allowed");
            Err(Failure::new(ProblemCode::LimitReached, what, "delete those that are not used"))
        }
        TableOutcome::Exists
        | TableOutcome::Invalid
        | TableOutcome::Forbidden
        | TableOutcome::NoOperator
        | TableOutcome::Lockout => Err(translate::strange_reply()),
    }
}

fn check_url(url: &str) -> Result<Uri, String> {
    let uri: Uri = url.parse().map_err(|error| format!("{error}"))?;
    match uri.scheme_str() {
        // Refuse a URL with credentials, because `GET /v1/hooks` shows the URL to all operators.
        _ if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) => {
            Err("it has a user or a password, which a hook does not send".to_owned())
        }
        Some("http" | "https") if uri.host().is_some_and(|host| !host.is_empty()) => Ok(uri),
        _ => Err("it is no address of a web server".to_owned()),
    }
}

const URL_HINT: &str = "write it as in https://example.com/events";

/// The HTTP client and the signing key that the deliveries to all hooks share.
#[derive(Clone)]
struct Courier {
    app: App,
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    secret: Option<hmac::Key>,
}

/// The background task that delivers events to hooks. It delivers only while this node is the leader.
pub(crate) async fn run(app: App) {
    let (roots, secret) = (app.hooks.roots.clone(), app.hooks.secret.as_deref());
    let tls = ClientTls::public(&roots).unwrap_or_else(|error| {
        tracing::debug!(%error, "hooks with https:// will fail: set hooks.roots");
        ClientTls::default()
    });
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls.config()).https_or_http().enable_http1();
    let client = Client::builder(TokioExecutor::new()).build(connector.build());
    let secret = secret.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
    let courier = Courier { app: app.clone(), client, secret };
    // Dropping the `JoinSet` aborts its tasks.
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<String, (u64, CancellationToken)>::new());
    loop {
        let hooks = app.node.read_stale(Registry::hooks).await.map(|found| found.value).unwrap_or_default();
        let leads = app.node.inspect(|status| status.leader == status.node);
        let word = app.feed_word().await;
        let is_active = |hook: &Hook| leads && !hook.is_paused && hook.cluster == word;
        running.retain(|name, (generation, ends)| {
            let stays = hooks.get(name).is_some_and(|hook| is_active(hook) && hook.generation == *generation);
            if !stays {
                ends.cancel();
            }
            stays
        });
        for (name, hook) in hooks.iter().filter(|(_, hook)| is_active(hook)) {
            if !running.contains_key(name) {
                let ends = CancellationToken::new();
                tasks.spawn(boxed(courier.clone().deliver(name.to_owned(), hook.clone(), ends.clone())));
                running.insert(name.to_owned(), (hook.generation, ends));
            }
        }
        while tasks.try_join_next().is_some() {}
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

impl Courier {
    /// Delivers the events of one hook until an operator changes it or another node leads.
    async fn deliver(self, name: String, hook: Hook, ends: CancellationToken) {
        let mut reader = Reader::new(&self.app, hook.filter.clone(), hook.place);
        let (mut reported, mut due) = (hook.place, Instant::now() + REPORT_INTERVAL);
        // The position of the last event that the receiver has accepted.
        let mut delivered = hook.place;
        loop {
            tokio::select! {
                event = reader.next() => match event {
                    Ok(event) => {
                        let before = reported.max(delivered);
                        if ends.run_until_cancelled(self.insist(&name, &hook, &event, before)).await.is_none() {
                            return self.report(&name, &hook, before, None).await;
                        }
                        delivered = event.place();
                    }
                    Err(End::Gone) => {
                        let what = "its next event is no longer kept: give it a new position".to_owned();
                        return self.report(&name, &hook, reported, Some(what)).await;
                    }
                    Err(End::Failed) => return,
                },
                () = tokio::time::sleep_until(due) => reader.pass(),
                () = ends.cancelled() => return self.report(&name, &hook, reader.place, None).await,
            }
            if Instant::now() >= due {
                due = Instant::now() + REPORT_INTERVAL;
                if reader.place > reported {
                    reported = reader.place;
                    self.report(&name, &hook, reported, None).await;
                }
            }
        }
    }

    /// Sends one event, and retries until the receiver accepts it. `before`: the position up to which events were already delivered.
    async fn insist(&self, name: &str, hook: &Hook, event: &FeedEvent, before: Place) {
        let Ok(body) = self.app.event(event).map(|event| serde_json::to_string(&event)) else { return };
        let (body, started) = (Bytes::from(body.unwrap_or_default()), Instant::now());
        let (mut breaker, mut jitter, mut told) = (Breaker::new(BREAKER), Jitter::from_entropy(), None);
        for failed in 1.. {
            let sent = self.send(hook, event, body.clone()).await;
            self.app.telemetry.webhooks.count_attempt(&sent);
            let Err(error) = sent else { return };
            if told.as_ref() != Some(&error) {
                tracing::warn!(hook = name, error, "cannot deliver an event to a hook");
                self.report(name, hook, before, Some(error.clone())).await;
                told = Some(error);
            }
            breaker.on_failure(started.elapsed());
            tokio::time::sleep(jitter.up_to(RETRY.delay_bound(failed))).await;
            while !breaker.enter(started.elapsed()) {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        }
    }

    /// Makes one attempt to send an event to the hook's URL.
    async fn send(&self, hook: &Hook, event: &FeedEvent, body: Bytes) -> Result<(), String> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut request = Request::post(&hook.url)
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

    async fn report(&self, name: &str, hook: &Hook, place: Place, error: Option<String>) {
        let error = error.map(|mut error| {
            let end = (0..=HOOK_ERROR_BYTES_MAX).rev().find(|end| error.is_char_boundary(*end));
            error.truncate(end.unwrap_or_default());
            error
        });
        let change = HookChange::Report { generation: hook.generation, place, error };
        let headers = WriteHeaders::default();
        // Errors are ignored: the next progress report replaces a lost report.
        let _ = self.app.propose(headers, Command::Hook { name: name.to_owned(), change }, false, None).await;
    }
}

fn refusal(status: StatusCode, headers: &HeaderMap) -> String {
    let to = headers.get(header::LOCATION).and_then(|to| to.to_str().ok());
    match to {
        Some(to) => format!("it answers {status} and names {to}: hooks do not follow that"),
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

const RETRY: RetryPolicy = RetryPolicy {
    attempts_max: u32::MAX,
    delay_base: Duration::from_millis(200),
    delay_max: Duration::from_secs(30),
};
const BREAKER: BreakerPolicy = BreakerPolicy {
    failures_max: 8,
    open_time_base: Duration::from_secs(10),
    open_time_max: Duration::from_secs(60),
};
/// The interval in which the leader looks for changed hooks.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which the leader records a hook's delivery progress in the replicated state.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of one HTTP request to a webhook.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
