//! The operations of the server: one typed method of [`Service`] for each, starting with its
//! authorization check. The HTTP handlers only convert types and call these.
//!
//! - `machines`: definitions, simulations and migrations
//! - `instances`: creating, reading and changing instances
//! - `streams`: appending to the streams of instances, and reading them
//! - `tasks`: the calls of workers, and the administration of tasks
//! - `incidents`: work that has failed or is waiting
//! - `feed`: watches
//! - `admin`: the cluster and its settings
//! - `request`: what all of these share

mod admin;
mod bulk;
mod feed;
mod incidents;
mod instances;
mod machines;
mod request;
mod streams;
mod tasks;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use quorate::Node;
use quorate_api::cluster::SettingValue;
use quorate_api::storage::BackupStatus;
use quorate_machine::{Principals, Registry};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) use self::admin::metadata::published_backup;
use self::admin::{metadata, monitoring, test_clock, watermark};
pub(crate) use self::feed::WatchItem;
pub(crate) use self::instances::batch::BatchLine;
pub(crate) use self::instances::wait::{WaitProgress, WaitSet};
pub(crate) use self::instances::{DeleteOptions, InstanceFilter};
pub(crate) use self::request::apply_time::ApplyTime;
pub(crate) use self::request::context::{
    RequestContext, WriteMetadata, parse_actor, parse_json, parse_request_id,
};
pub(crate) use self::request::interrupt::Interrupt;
pub(crate) use self::request::read::{Consistency, Page, Read, now_ms};
use self::request::{interrupt, read_rounds};
pub(crate) use self::streams::{StreamPath, StreamStartParams};
pub(crate) use self::tasks::{TaskObserver, completion};
use crate::auth::{AuditLog, Authenticator, oidc};
use crate::config::{LimitSettings, MemberSettings, ServerConfig, TimeoutSettings};
use crate::error::Result;
use crate::feed::Feed;
use crate::integration::{ConnectToBucket, Integrations};
use crate::net::quota::{FairSemaphore, Quota};
use crate::telemetry::Telemetry;

/// A list or a history occupies a core for up to tens of milliseconds.
const MAX_CONCURRENT_SCANS: usize = 4;
/// Reading one instance is quick, but may wait for the disk.
const MAX_CONCURRENT_LOOKUPS: usize = 64;
/// Parsing a large definition occupies a core.
const MAX_CONCURRENT_PARSES: usize = 2;
/// So does a simulation, for seconds at worst.
const MAX_CONCURRENT_SIMULATIONS: usize = 2;

/// A handle to the operations of a server. Cloning it is cheap.
#[derive(Clone)]
pub(crate) struct Service(Arc<ServiceState>);

pub(crate) struct ServiceState {
    pub(crate) node: Node<Registry>,
    pub(crate) auth: Authenticator,
    pub(crate) audit: AuditLog,
    pub(crate) feed: Arc<Feed>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) limits: LimitSettings,
    pub(crate) timeouts: TimeoutSettings,
    /// Cancelled when the server announces its shutdown. It then fails its readiness checks, but
    /// still serves requests.
    pub(crate) draining: CancellationToken,
    /// Cancelled when the server begins to shut down.
    pub(crate) stopping: CancellationToken,
    /// The memory for requests and unread responses, in bytes.
    pub(crate) memory: Arc<Quota>,
    /// The requests whose handler is running.
    pub(crate) requests: Arc<Quota>,
    /// The requests that wait or stream.
    waiting_requests: Arc<Quota>,
    /// The node's capacity for pending proposals, in bytes.
    pending_proposals: Arc<Quota>,
    pub(crate) scans: FairSemaphore,
    lookups: FairSemaphore,
    read_rounds: read_rounds::ReadRounds,
    parses: FairSemaphore,
    simulations: FairSemaphore,
    /// One at a time, so that an older view never overwrites the counters of a newer one.
    scrapes: FairSemaphore,
    apply_time: Arc<ApplyTime>,
    interrupts: interrupt::Interrupts,
    stream_waiters: Arc<streams::StreamWaiters>,
    pub(crate) tasks: tasks::Tasks,
    /// The state of the continuous backup, as far as this node knows. `None` without a `backup.url`.
    pub(crate) backup: watch::Sender<Option<BackupStatus>>,
    pub(crate) cloud_storage: Option<ConnectToBucket>,
    samples: monitoring::Samples,
    members: Vec<MemberSettings>,
    /// All settings, with secrets masked.
    settings: Vec<SettingValue>,
}

/// A streamed result. The transport must end it when `interrupt` fires.
pub(crate) struct Subscription<T> {
    pub(crate) interrupt: Interrupt,
    /// Ends after the first error.
    pub(crate) items: BoxStream<'static, Result<T>>,
}

impl Service {
    /// Creates the service and starts its background tasks, which run until `stopping` is
    /// cancelled.
    pub(crate) fn start(
        node: Node<Registry>,
        principals: watch::Receiver<Principals>,
        apply_time: Arc<ApplyTime>,
        task_observer: Arc<TaskObserver>,
        config: &ServerConfig,
        integrations: Integrations,
    ) -> Service {
        let memory = Quota::new(config.limits.http_bytes());
        let service = Service(Arc::new(ServiceState {
            auth: Authenticator::new(
                node.clone(),
                principals.clone(),
                config.access.operators.clone(),
                oidc::Provider::new(&config.oidc, integrations.oidc),
            ),
            audit: AuditLog::default(),
            feed: Feed::new(node.clone(), Arc::clone(&memory), Arc::clone(&task_observer.purges)),
            telemetry: Arc::new(Telemetry::new(&node)),
            read_rounds: read_rounds::ReadRounds::start(node.clone()),
            node,
            limits: config.limits.clone(),
            timeouts: config.timeouts.clone(),
            draining: CancellationToken::new(),
            stopping: CancellationToken::new(),
            memory,
            requests: Quota::new(config.limits.max_requests),
            waiting_requests: Quota::new(config.limits.max_waiting_requests),
            pending_proposals: Quota::new(config.limits.queue_bytes()),
            scans: FairSemaphore::new(MAX_CONCURRENT_SCANS),
            lookups: FairSemaphore::new(MAX_CONCURRENT_LOOKUPS),
            parses: FairSemaphore::new(MAX_CONCURRENT_PARSES),
            simulations: FairSemaphore::new(MAX_CONCURRENT_SIMULATIONS),
            scrapes: FairSemaphore::new(1),
            apply_time,
            interrupts: interrupt::Interrupts::default(),
            stream_waiters: Arc::clone(&task_observer.stream_waiters),
            tasks: tasks::Tasks::new(task_observer),
            backup: watch::Sender::new(config.backup.url.as_ref().map(|_| BackupStatus::default())),
            cloud_storage: integrations.cloud_storage,
            samples: monitoring::Samples::default(),
            members: config.cluster.members.clone(),
            settings: config.dump().into_iter().map(SettingValue::from).collect(),
        }));
        service.spawn(interrupt::monitor(service.clone(), principals));
        if let Some(provider) = service.auth.oidc.clone() {
            service.spawn(async move { provider.remote.keep_keys_current().await });
        }
        service.spawn(tasks::dispatch(service.clone()));
        service.spawn(metadata::publish(service.clone()));
        service.spawn(test_clock::enforce_mode(service.clone(), config.test_clock_start_ms));
        service.spawn(watermark::monitor(service.clone()));
        service.spawn(monitoring::sample(service.clone()));
        service
    }

    /// Runs `task` in the background until the server shuts down.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // With one type for all tasks, tokio's code for a task is compiled once.
        let task: BoxFuture<'static, ()> = Box::pin(task);
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(task));
    }
}

impl std::ops::Deref for Service {
    type Target = ServiceState;

    fn deref(&self) -> &ServiceState {
        &self.0
    }
}
