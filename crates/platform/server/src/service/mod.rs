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

use futures_util::stream::BoxStream;
use quorate::Node;
use quorate_api::cluster::SettingValue;
use quorate_api::storage::BackupStatus;
use quorate_machine::{Principals, Registry};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::admin::{metadata, monitoring, test_clock, watermark};
pub(crate) use self::feed::WatchItem;
pub(crate) use self::instances::batch::BatchLine;
pub(crate) use self::instances::wait::{WaitProgress, WaitSet};
pub(crate) use self::instances::{DeleteOptions, InstanceFilter};
use self::request::admission::Admission;
pub(crate) use self::request::context::{
    RequestContext, WriteMetadata, flag, parse_actor, parse_json, parse_request_id,
};
use self::request::interrupt;
pub(crate) use self::request::interrupt::Interrupt;
pub(crate) use self::request::read::{Consistency, Page, Read, bind_condition};
use self::request::shares::Shares;
pub(crate) use self::streams::{StreamPath, StreamStartParams};
use self::tasks::TaskObserver;
pub(crate) use self::tasks::completion;
use crate::auth::{AuditLog, Authenticator, observed_registry, oidc};
use crate::backup::ContinuousBackup;
use crate::config::{LimitSettings, MemberSettings, ServerConfig, TimeoutSettings};
use crate::error::Result;
use crate::feed::Feed;
use crate::integration::{ConnectToBucket, Integrations};
use crate::signals::Signals;
use crate::supervisor::Supervisor;
use crate::telemetry::{Telemetry, export_proposal_traces};

/// A handle to the operations of a server. Cloning it is cheap.
#[derive(Clone)]
pub(crate) struct Service(Arc<ServiceState>);

pub(crate) struct ServiceState {
    pub(crate) node: Node<Registry>,
    pub(crate) cluster_name: Option<String>,
    pub(crate) auth: Authenticator,
    pub(crate) audit: AuditLog,
    pub(crate) feed: Arc<Feed>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) limits: LimitSettings,
    pub(crate) timeouts: TimeoutSettings,
    /// Cancelled when the server announces its shutdown. It then fails its readiness checks, but
    /// still serves requests.
    pub(crate) draining: CancellationToken,
    pub(crate) supervisor: Supervisor,
    pub(crate) shares: Shares,
    admission: Arc<Admission>,
    interrupts: interrupt::Interrupts,
    signals: Arc<Signals>,
    pub(crate) tasks: tasks::Tasks,
    /// The state of the continuous backup, as far as this node knows. `None` without a `backup.url`.
    pub(crate) backup: watch::Sender<Option<BackupStatus>>,
    samples: monitoring::Samples,
    verdicts: admin::upgrade::Verdicts,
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

/// What the thread that applies commands tells a service.
pub(crate) struct Observers {
    principals: watch::Receiver<Principals>,
    admission: Arc<Admission>,
    tasks: Arc<TaskObserver>,
    signals: Arc<Signals>,
}

impl Observers {
    /// Starts to observe `registry`, before a node takes it over.
    pub(crate) fn of(registry: Registry) -> (Registry, Observers) {
        let (mut registry, principals) = observed_registry(registry);
        let admission = Arc::new(Admission::default());
        registry.observe_apply(admission.timer());
        let signals = Arc::new(Signals::default());
        registry.observe_state(Arc::<Signals>::clone(&signals));
        let tasks = TaskObserver::observe(&mut registry);
        (registry, Observers { principals, admission, tasks, signals })
    }
}

impl Service {
    /// Creates the service and starts its background tasks, which run until the server stops.
    pub(crate) fn start(
        node: Node<Registry>,
        Observers { principals, admission, tasks, signals }: Observers,
        config: &ServerConfig,
        integrations: Integrations,
    ) -> Service {
        let supervisor = Supervisor::default();
        let shares = Shares::new(&config.limits);
        let service = Service(Arc::new(ServiceState {
            auth: Authenticator::new(
                node.clone(),
                principals.clone(),
                config.access.operators.clone(),
                oidc::Provider::new(&config.oidc, integrations.oidc),
            ),
            audit: AuditLog::default(),
            feed: Feed::new(node.clone(), Arc::clone(&signals)),
            telemetry: Arc::new(Telemetry::new(&node)),
            node,
            cluster_name: config.cluster.name.clone(),
            limits: config.limits.clone(),
            timeouts: config.timeouts.clone(),
            draining: CancellationToken::new(),
            supervisor,
            shares,
            admission,
            interrupts: interrupt::Interrupts::default(),
            signals,
            tasks: tasks::Tasks::new(tasks),
            backup: watch::Sender::new(config.backup.url.as_ref().map(|_| BackupStatus::default())),
            samples: monitoring::Samples::default(),
            verdicts: Arc::default(),
            members: config.cluster.members.clone(),
            settings: config.dump().into_iter().map(SettingValue::from).collect(),
        }));
        service.spawn_background_tasks(principals, config);
        service.start_backup(config, integrations.cloud_storage);
        service
    }

    fn spawn_background_tasks(
        &self,
        principals: watch::Receiver<Principals>,
        config: &ServerConfig,
    ) {
        let supervisor = &self.supervisor;
        supervisor.spawn("signals", Arc::clone(&self.signals).deliver());
        supervisor.spawn("interrupts", interrupt::monitor(self.clone(), principals));
        supervisor.spawn("task dispatch", tasks::dispatch(self.clone()));
        supervisor.spawn("metadata", metadata::publish(self.clone()));
        let start_ms = config.test_clock_start_ms;
        supervisor.spawn("test clock", test_clock::enforce_mode(self.clone(), start_ms));
        supervisor.spawn("watermark", watermark::monitor(self.clone()));
        supervisor.spawn("monitoring", monitoring::sample(self.clone()));
        supervisor.spawn("trace export", export_proposal_traces(self.node.traces()));
        if let Some(provider) = self.auth.oidc.clone() {
            supervisor
                .spawn("sign-on keys", async move { provider.remote.keep_keys_current().await });
        }
    }

    /// Starts the continuous backup, if the settings ask for one.
    fn start_backup(&self, config: &ServerConfig, cloud_storage: Option<ConnectToBucket>) {
        let Some(url) = config.backup.url.clone() else { return };
        let backup = ContinuousBackup {
            node: self.node.clone(),
            url,
            settings: config.backup.clone(),
            // The settings have been validated, so every name parses.
            skipped: config.node.skip.iter().filter_map(|name| name.parse().ok()).collect(),
            snapshot_log_bytes: config.limits.min_snapshot_log_bytes,
            cloud_storage,
            telemetry: Arc::clone(&self.telemetry),
            status: self.backup.clone(),
            published_by: metadata::published_backup,
        };
        self.supervisor.spawn_isolated("backup", backup.run());
    }
}

impl std::ops::Deref for Service {
    type Target = ServiceState;

    fn deref(&self) -> &ServiceState {
        &self.0
    }
}
