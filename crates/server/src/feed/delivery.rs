//! Delivers events to webhooks.
//!
//! The leader posts the events in order and stores its progress in the replicated state about once
//! a second. After a leader change a webhook may therefore get some events twice, but it misses
//! none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::http::{Request, header};
use bytes::Bytes;
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use quorate::NodeStatus;
use quorate_api::feed::{LogPosition, Position};
use quorate_api::problem::ProblemCode;
use quorate_client::{Breaker, BreakerPolicy, Jitter, RetryPolicy};
use quorate_machine::{Command, FeedEvent, MAX_WEBHOOK_ERROR_BYTES, Webhook, WebhookChange};
use quorate_tls::ClientTls;
use ring::hmac;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Feed, Reader, WebhookMetrics, decode_event};
use crate::config::WebhookSettings;
use crate::error::ApiError;
use crate::net::quota::ClientId;

/// How often the leader looks for changed webhooks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the leader stores a webhook's progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: RetryPolicy = RetryPolicy::new()
    .with_max_attempts(u32::MAX)
    .with_backoff(Duration::from_millis(200), Duration::from_secs(30));
const BREAKER: BreakerPolicy = BreakerPolicy::new()
    .with_max_failures(8)
    .with_open_time(Duration::from_secs(10), Duration::from_secs(60));

/// What the deliveries to all webhooks share.
pub(crate) struct WebhookSender {
    feed: Arc<Feed>,
    metrics: Arc<WebhookMetrics>,
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    secret: Option<hmac::Key>,
}

/// The delivery to one generation of one webhook.
struct Delivery {
    sender: Arc<WebhookSender>,
    name: String,
    webhook: Webhook,
}

impl WebhookSender {
    pub(crate) fn new(
        feed: Arc<Feed>,
        metrics: Arc<WebhookMetrics>,
        settings: &WebhookSettings,
    ) -> Self {
        let tls = ClientTls::public(&settings.roots).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot load webhooks.roots, so HTTPS webhooks will fail");
            ClientTls::default()
        });
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.config())
            .https_or_http()
            .enable_http1();
        let client = Client::builder(TokioExecutor::new()).build(connector.build());
        let secret = settings
            .secret
            .as_ref()
            .map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
        WebhookSender { feed, metrics, client, secret }
    }

    /// Keeps one delivery task running for each active webhook while this node is the leader.
    /// Dropping the future aborts them.
    pub(crate) async fn run(self) {
        let (sender, mut tasks) = (Arc::new(self), JoinSet::new());
        let mut running = BTreeMap::<String, (u64, CancellationToken)>::new();
        loop {
            let node = &sender.feed.node;
            let webhooks = node
                .read_stale(|registry| registry.webhooks())
                .await
                .map(|read| read.value)
                .unwrap_or_default();
            let (is_leader, cluster) = (node.inspect(NodeStatus::is_leader), sender.feed.cluster());
            let is_active =
                |webhook: &Webhook| is_leader && !webhook.is_paused && webhook.cluster == cluster;
            running.retain(|name, (generation, cancel)| {
                let is_current = webhooks
                    .get(name)
                    .is_some_and(|webhook| is_active(webhook) && webhook.generation == *generation);
                if !is_current {
                    cancel.cancel();
                }
                is_current
            });
            for (name, webhook) in webhooks.iter().filter(|(_, webhook)| is_active(webhook)) {
                running.entry(name.to_owned()).or_insert_with(|| {
                    let delivery = Delivery {
                        sender: Arc::clone(&sender),
                        name: name.to_owned(),
                        webhook: webhook.clone(),
                    };
                    let cancel = CancellationToken::new();
                    tasks.spawn(delivery.run(cancel.clone()));
                    (webhook.generation, cancel)
                });
            }
            while tasks.try_join_next().is_some() {}
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Delivery {
    async fn run(self, cancel: CancellationToken) {
        let Webhook { position: start, filter, .. } = self.webhook.clone();
        // All webhooks together are one client, with a name that no principal can have.
        let (feed, client) = (Arc::clone(&self.sender.feed), ClientId::Principal("".into()));
        let mut reader =
            match Reader::open(feed, client, filter, move |view, _| Ok(view.position(start))).await
            {
                Ok(reader) => reader,
                Err(error) => return self.report_end(start, &error).await,
            };
        let (mut reported, mut delivered) = (start, start);
        let mut next_report = Instant::now() + REPORT_INTERVAL;
        loop {
            tokio::select! {
                event = reader.next() => match event {
                    Ok(event) => {
                        let progress = reported.max(delivered);
                        if cancel.run_until_cancelled(self.send_with_retry(&event, progress)).await.is_none() {
                            return self.report(progress, None).await;
                        }
                        delivered = event.position.log;
                    }
                    Err(error) => return self.report_end(reader.position().log, &error).await,
                },
                () = tokio::time::sleep_until(next_report) => reader.skip_filtered(),
                () = cancel.cancelled() => return self.report(reader.position().log, None).await,
            }
            if Instant::now() >= next_report {
                next_report = Instant::now() + REPORT_INTERVAL;
                if reader.position().log > reported {
                    reported = reader.position().log;
                    self.report(reported, None).await;
                }
            }
        }
    }

    /// Records that delivery has ended because the events after `position` are gone.
    async fn report_end(&self, position: LogPosition, error: &ApiError) {
        if error.code() == ProblemCode::Compacted {
            let error = "the next event is no longer retained: set a new position";
            self.report(position, Some(error.to_owned())).await;
        }
    }

    /// Sends one event until the receiver accepts it. The events up to `progress` have been
    /// delivered.
    async fn send_with_retry(&self, event: &FeedEvent, progress: LogPosition) {
        let Ok(Ok(body)) = decode_event(event).map(|event| serde_json::to_vec(&event)) else {
            return;
        };
        let (body, start) = (Bytes::from(body), Instant::now());
        let (mut breaker, mut jitter, mut last_error) =
            (Breaker::new(BREAKER), Jitter::from_entropy(), None);
        for failures in 1.. {
            let result = self.send(event.position, body.clone()).await;
            self.sender.metrics.count_attempt(&result);
            let Err(error) = result else { return };
            if last_error.as_ref() != Some(&error) {
                tracing::warn!(webhook = self.name, error, "cannot deliver an event to a webhook");
                self.report(progress, Some(error.clone())).await;
                last_error = Some(error);
            }
            breaker.on_failure(start.elapsed());
            tokio::time::sleep(jitter.up_to(RETRY.delay_bound(failures))).await;
            while !breaker.enter(start.elapsed()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Makes one attempt. The error is the text that operators see in the webhook's status.
    async fn send(&self, position: Position, body: Bytes) -> Result<(), String> {
        let mut request = Request::post(&self.webhook.url)
            .header(header::CONTENT_TYPE, "application/json")
            .header("quorate-event", position.to_string());
        if let Some(secret) = &self.sender.secret {
            let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            let signature =
                hmac::sign(secret, &[now_s.to_string().as_bytes(), b".", &body].concat());
            request = request
                .header("quorate-signature", format!("t={now_s},v1={}", hex::encode(signature)));
        }
        let request = request.body(Full::new(body)).map_err(|error| error.to_string())?;
        let response =
            tokio::time::timeout(REQUEST_TIMEOUT, self.sender.client.request(request)).await;
        let response = response.map_err(|_| format!("no response within {REQUEST_TIMEOUT:?}"))?;
        let response = response.map_err(|error| root_cause(&error))?;
        match (
            response.status(),
            response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok()),
        ) {
            (status, _) if status.is_success() => Ok(()),
            (status, Some(location)) => Err(format!(
                "the receiver responded {status}; redirects to {location} are not followed"
            )),
            (status, None) => Err(format!("the receiver responded {status}")),
        }
    }

    /// Stores the progress and the last error. If this fails, the next report makes up for it.
    async fn report(&self, position: LogPosition, mut error: Option<String>) {
        if let Some(error) = &mut error {
            error.truncate(
                (0..=MAX_WEBHOOK_ERROR_BYTES)
                    .rfind(|end| error.is_char_boundary(*end))
                    .unwrap_or(0),
            );
        }
        let change = WebhookChange::Report { generation: self.webhook.generation, position, error };
        let _ = self
            .sender
            .feed
            .node
            .propose(Command::Webhook { name: self.name.clone(), change })
            .await;
    }
}

/// The outer errors say only that the request failed.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| (*error).source())
        .last()
        .unwrap_or(error)
        .to_string()
}
