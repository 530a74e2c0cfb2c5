//! The methods of `quorate.v1.Quorate`. Each converts its request, calls [`Service`] and converts
//! the result.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use prost::Message;
use quorate_api::access::AddPrincipal;
use quorate_api::bulk::Bulk;
use quorate_api::cluster::{AddMember, NodeId, OpenSession, Transfer};
use quorate_api::feed::EventFilter;
use quorate_api::header::QUORATE_SIGNATURE;
use quorate_api::instance::CreateInstance;
use quorate_api::log::LogLevel;
use quorate_api::proposal::Propose;
use quorate_api::signed::AddKey;
use quorate_api::simulation::Simulate;
use quorate_api::storage::StorageChange;
use quorate_api::take::Take;
use quorate_api::transaction::Transaction;
use quorate_api::webhooks::{RotateSecret, SetWebhook};
use quorate_machine::Format;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::convert::{parse_expect, parse_line, parse_object, parse_step, parse_token};
use super::proto::quorate_server::Quorate;
use super::webhooks::{parse_secret, parse_selection};
use super::{error_trailers, proto as pb};
use crate::error::{ApiError, Result};
use crate::middleware::{Interruptible, single_header};
use crate::service::{
    BatchKind, BatchLine, InstanceFilter, Page, Read, RequestContext, Service, Subscription,
    TakeOptions, WaitOptions, parse_start,
};

pub(super) struct GrpcApi(pub(super) Service);

type Reply<T> = Result<Response<T>, Status>;
type Stream<T> = BoxStream<'static, Result<T, Status>>;

#[tonic::async_trait]
impl Quorate for GrpcApi {
    async fn create(&self, request: Request<pb::CreateRequest>) -> Reply<pb::Outcome> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, None)?;
        let request = CreateInstance {
            id: message.id,
            context: parse_object("context", message.context)?,
            state: message.state,
            original_time_ms: message.original_time_ms,
        };
        reply(self.0.create_instance(&context, message.machine, request).await?)
    }

    async fn propose(&self, request: Request<pb::ProposeRequest>) -> Reply<pb::Outcome> {
        let (context, message) = split(request)?;
        let pb::ProposeRequest {
            machine,
            id,
            event,
            to,
            force,
            data,
            expect,
            explain,
            timeout,
            ..
        } = message;
        let context = context.with_options(timeout, None)?;
        let request = Propose {
            event,
            to,
            force,
            data: parse_object("data", data)?,
            expect: parse_expect(expect)?,
            create: message.create.unwrap_or_default(),
            context: parse_object("context", message.context)?,
            original_time_ms: message.original_time_ms,
        };
        reply(self.0.propose(&context, machine, id, request, explain.unwrap_or_default()).await?)
    }

    async fn propose_signed(&self, request: Request<pb::SignedRequest>) -> Reply<pb::Outcome> {
        let signature = single_header(request.metadata().as_ref(), QUORATE_SIGNATURE)?
            .unwrap_or_default()
            .to_owned();
        let (context, pb::SignedRequest { machine, id, text, timeout }) = split(request)?;
        let context = context.with_options(timeout, None)?;
        reply(
            self.0
                .propose_signed(&context, machine, id, text.as_bytes(), &signature, false)
                .await?,
        )
    }

    type ProposeAllStream = Stream<pb::Outcome>;

    async fn propose_all(
        &self,
        request: Request<Streaming<pb::Line>>,
    ) -> Reply<Self::ProposeAllStream> {
        let (context, messages) = split(request)?;
        let (connection, mut number) = (Arc::clone(&context.connection), 0);
        let lines = messages.map_ok(move |line| {
            number += 1;
            let mut reservation = connection.reserve();
            let mutation = if reservation.grow(line.encoded_len()) {
                parse_line(line)
            } else {
                Err(ApiError::out_of_memory())
            };
            BatchLine { number, mutation, reservation }
        });
        Ok(Response::new(
            self.0.open_batch(context, BatchKind::Stream)?.run(lines).map_ok(Into::into).boxed(),
        ))
    }

    async fn transact(&self, request: Request<pb::Transaction>) -> Reply<pb::Outcome> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, None)?;
        let steps = message.steps.into_iter().map(parse_line).collect::<Result<_>>()?;
        reply(self.0.transact(&context, Transaction { steps }).await?)
    }

    async fn take(&self, request: Request<pb::TakeRequest>) -> Reply<pb::Outcome> {
        let (
            context,
            pb::TakeRequest { machine, state, event, r#where, data, wait, after, timeout, max },
        ) = split(request)?;
        let context = context.with_options(timeout, None)?;
        let request =
            Take { state, event, condition: r#where, data: parse_object("data", data)?, max };
        reply(self.0.take(&context, machine, request, TakeOptions { wait, after }).await?)
    }

    async fn delete(&self, request: Request<pb::DeleteRequest>) -> Reply<pb::Outcome> {
        let (context, pb::DeleteRequest { machine, id, force, reason, timeout, etag }) =
            split(request)?;
        let context = context.with_options(timeout, None)?;
        let force_reason = force.unwrap_or_default().then(|| reason.unwrap_or_default());
        reply(
            self.0.delete_instance(&context, machine, id, force_reason, parse_token(etag)?).await?,
        )
    }

    async fn bulk(&self, request: Request<pb::BulkRequest>) -> Reply<pb::BulkOutcome> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, None)?;
        let request = Bulk {
            prefix: message.prefix,
            state: message.state,
            condition: message.r#where,
            older_than: message.older_than,
            all: message.all,
            event: message.event,
            to: message.to,
            delete: message.delete,
            force: message.force,
            data: parse_object("data", message.data)?,
            dry_run: message.dry_run,
            limit: message.limit,
            cursor: message.cursor,
        };
        reply(self.0.bulk(&context, message.machine, request).await?)
    }

    async fn wait(&self, request: Request<pb::WaitRequest>) -> Reply<pb::WaitOutcome> {
        let (context, pb::WaitRequest { machine, id, states, wait, from, timeout }) =
            split(request)?;
        let context = context.with_options(timeout, None)?;
        reply(self.0.wait(&context, machine, id, WaitOptions { states, wait, from }).await?)
    }

    async fn get(&self, request: Request<pb::InstanceRequest>) -> Reply<pb::Instance> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        read_reply(self.0.get_instance(&context, message.machine, message.id).await?)
    }

    async fn list(&self, request: Request<pb::ListRequest>) -> Reply<pb::InstanceList> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        let filter = InstanceFilter {
            prefix: message.prefix,
            state: message.state,
            older_than: message.older_than,
            condition: message.r#where,
            with_context: message.context,
        };
        let page = Page { limit: message.limit.map(i64::from), cursor: message.cursor };
        read_reply(self.0.list_instances(&context, message.machine, filter, page).await?)
    }

    async fn count(&self, request: Request<pb::CountRequest>) -> Reply<pb::Counts> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        read_reply(self.0.count_instances(&context, message.machine, message.r#where).await?)
    }

    async fn history(&self, request: Request<pb::HistoryRequest>) -> Reply<pb::HistoryPage> {
        let (context, pb::HistoryRequest { machine, id, from, limit, consistency, timeout }) =
            split(request)?;
        let context = context.with_options(timeout, consistency)?;
        read_reply(self.0.get_history(&context, machine, id, from, limit.map(i64::from)).await?)
    }

    async fn list_histories(
        &self,
        request: Request<pb::HistoriesRequest>,
    ) -> Reply<pb::HistoryList> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        let page = Page { limit: message.limit.map(i64::from), cursor: message.cursor };
        let pb::HistoriesRequest { machine, prefix, state, r#where, .. } = message;
        read_reply(self.0.list_histories(&context, machine, prefix, state, r#where, page).await?)
    }

    type WatchStream = Stream<pb::WatchResponse>;

    async fn watch(&self, request: Request<pb::WatchRequest>) -> Reply<Self::WatchStream> {
        let (context, pb::WatchRequest { machine, id, state, from }) = split(request)?;
        stream_reply(
            self.0.watch(context, EventFilter { machine, id, state }, from.as_deref()).await?,
        )
    }

    async fn list_events(&self, request: Request<pb::EventsRequest>) -> Reply<pb::RecentEvents> {
        let (context, pb::EventsRequest { machine, id, state, limit, timeout }) = split(request)?;
        let (context, filter) =
            (context.with_options(timeout, None)?, EventFilter { machine, id, state });
        reply(self.0.list_events(&context, filter, limit.map(i64::from)).await?)
    }

    async fn simulate(&self, request: Request<pb::SimulateRequest>) -> Reply<pb::Simulated> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        let request = Simulate {
            context: parse_object("context", message.context)?,
            steps: message.steps.into_iter().map(parse_step).collect::<Result<_>>()?,
        };
        read_reply(self.0.simulate(&context, message.machine, message.version, request).await?)
    }

    async fn define(&self, request: Request<pb::DefineRequest>) -> Reply<pb::Defined> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, None)?;
        reply(
            self.0
                .define_machine(&context, message.machine, message.definition.into(), Format::Json)
                .await?,
        )
    }

    async fn get_machine(&self, request: Request<pb::MachineRequest>) -> Reply<pb::Machine> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        read_reply(self.0.get_machine(&context, message.machine, message.version).await?)
    }

    async fn list_machines(&self, request: Request<pb::PageRequest>) -> Reply<pb::MachineList> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        read_reply(
            self.0
                .list_machines(
                    &context,
                    Page { limit: message.limit.map(i64::from), cursor: message.cursor },
                )
                .await?,
        )
    }

    async fn delete_machine(&self, request: Request<pb::MachineRequest>) -> Reply<pb::Outcome> {
        let (context, message) = split(request)?;
        reply(
            self.0
                .delete_machine(&context.with_options(message.timeout, None)?, message.machine)
                .await?,
        )
    }

    async fn get_statistics(&self, request: Request<pb::MachineRequest>) -> Reply<pb::Statistics> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        read_reply(self.0.get_statistics(&context, message.machine).await?)
    }

    async fn plan_migration(
        &self,
        request: Request<pb::MachineRequest>,
    ) -> Reply<pb::MigrationPlan> {
        let (context, message) = split(request)?;
        let context = context.with_options(message.timeout, message.consistency)?;
        read_reply(self.0.plan_migration(&context, message.machine, message.cursor).await?)
    }

    async fn migrate(&self, request: Request<pb::MachineRequest>) -> Reply<pb::Migrated> {
        let (context, message) = split(request)?;
        reply(
            self.0
                .migrate(
                    &context.with_options(message.timeout, None)?,
                    message.machine,
                    message.cursor,
                    message.version,
                )
                .await?,
        )
    }

    type BackupStream = Stream<pb::BackupChunk>;

    async fn backup(&self, request: Request<pb::Empty>) -> Reply<Self::BackupStream> {
        let (_size, chunks) = self.0.backup(&split(request)?.0).await?;
        stream_reply(chunks)
    }

    async fn open_session(&self, request: Request<pb::Session>) -> Reply<pb::Session> {
        let (context, pb::Session { id }) = split(request)?;
        reply(pb::Session { id: self.0.open_session(&context, OpenSession { id }).await?.id })
    }

    async fn get_cluster(&self, request: Request<pb::Empty>) -> Reply<pb::Cluster> {
        // Do not pass the call's deadline: waiting that long for a dead member would make the call
        // fail.
        reply(self.0.get_cluster(&split(request)?.0, None).await?)
    }

    async fn list_elections(&self, request: Request<pb::Empty>) -> Reply<pb::ElectionList> {
        reply(self.0.list_elections(&split(request)?.0, None).await?)
    }

    async fn get_recent_metrics(
        &self,
        request: Request<pb::MetricsRequest>,
    ) -> Reply<pb::RecentMetrics> {
        let (context, pb::MetricsRequest { after_ms }) = split(request)?;
        reply(self.0.get_recent_metrics(&context, after_ms)?)
    }

    async fn list_findings(&self, request: Request<pb::Empty>) -> Reply<pb::FindingList> {
        reply(self.0.list_findings(&split(request)?.0, None).await?)
    }

    async fn add_member(&self, request: Request<pb::AddMemberRequest>) -> Reply<pb::Member> {
        let (context, pb::AddMemberRequest { peer, id, voter, replaces, timeout }) =
            split(request)?;
        let voter = voter.unwrap_or(true);
        let request = AddMember {
            id: id.map(NodeId::new),
            peer,
            voter,
            replaces: replaces.map(NodeId::new),
            max_feature_level: None,
            max_engine_level: None,
        };
        let added = self.0.add_member(&context.with_options(timeout, None)?, request).await?;
        reply(pb::Member { id: added.id.get(), cluster: Some(added.cluster) })
    }

    async fn promote_member(&self, request: Request<pb::MemberRequest>) -> Reply<pb::Member> {
        let (context, message) = split(request)?;
        reply(
            self.0
                .promote_member(
                    &context.with_options(message.timeout, None)?,
                    NodeId::new(message.node),
                )
                .await?,
        )
    }

    async fn remove_member(&self, request: Request<pb::MemberRequest>) -> Reply<pb::Member> {
        let (context, message) = split(request)?;
        reply(
            self.0
                .remove_member(
                    &context.with_options(message.timeout, None)?,
                    NodeId::new(message.node),
                )
                .await?,
        )
    }

    async fn transfer_leadership(
        &self,
        request: Request<pb::TransferRequest>,
    ) -> Reply<pb::Leader> {
        let (context, pb::TransferRequest { to, timeout }) = split(request)?;
        let transferred = self
            .0
            .transfer_leadership(
                &context.with_options(timeout, None)?,
                Transfer { to: to.map(NodeId::new) },
            )
            .await?;
        reply(pb::Leader { leader: transferred.leader.get() })
    }

    async fn get_storage(&self, request: Request<pb::Empty>) -> Reply<pb::Storage> {
        read_reply(self.0.get_storage(&split(request)?.0).await?)
    }

    async fn set_storage(&self, request: Request<pb::StorageRequest>) -> Reply<pb::Storage> {
        let (context, pb::StorageRequest { quota_bytes, feed_max_age_ms, feed_max_bytes, timeout }) =
            split(request)?;
        let change = StorageChange { quota_bytes, feed_max_age_ms, feed_max_bytes };
        reply(self.0.set_storage(&context.with_options(timeout, None)?, change).await?)
    }

    async fn get_config(&self, request: Request<pb::Empty>) -> Reply<pb::Config> {
        reply(self.0.get_config(&split(request)?.0)?)
    }

    async fn set_log_level(&self, request: Request<pb::LogLevel>) -> Reply<pb::LogLevel> {
        let (context, message) = split(request)?;
        let set = self.0.set_log_level(&context, &LogLevel { level: message.level })?;
        reply(pb::LogLevel { level: set.level, previous: Some(set.previous) })
    }

    async fn get_access(&self, request: Request<pb::Empty>) -> Reply<pb::Access> {
        let access = self.0.get_access(&split(request)?.0)?;
        reply(pb::Access { name: access.name, roles: access.roles })
    }

    async fn list_principals(&self, request: Request<pb::Empty>) -> Reply<pb::PrincipalList> {
        read_reply(self.0.list_principals(&split(request)?.0).await?)
    }

    async fn add_principal(&self, request: Request<pb::PrincipalRequest>) -> Reply<pb::Changed> {
        let (context, pb::PrincipalRequest { name, roles, token_sha256 }) = split(request)?;
        reply(self.0.add_principal(&context, name, AddPrincipal { roles, token_sha256 }).await?)
    }

    async fn revoke_principal(&self, request: Request<pb::NameRequest>) -> Reply<pb::Changed> {
        let (context, message) = split(request)?;
        reply(self.0.revoke_principal(&context, message.name).await?)
    }

    async fn add_key(&self, request: Request<pb::KeyRequest>) -> Reply<pb::Changed> {
        let (context, pb::KeyRequest { name, public_key }) = split(request)?;
        reply(self.0.add_key(&context, name, AddKey { public_key }).await?)
    }

    async fn revoke_key(&self, request: Request<pb::NameRequest>) -> Reply<pb::Changed> {
        let (context, message) = split(request)?;
        reply(self.0.revoke_key(&context, message.name).await?)
    }

    async fn list_webhooks(&self, request: Request<pb::Empty>) -> Reply<pb::WebhookList> {
        read_reply(self.0.list_webhooks(&split(request)?.0).await?)
    }

    async fn set_webhook(&self, request: Request<pb::WebhookRequest>) -> Reply<pb::WebhookChanged> {
        let (context, pb::WebhookRequest { name, url, filter, paused, from, max_attempts, secret }) =
            split(request)?;
        let filter =
            filter.map(|pb::Filter { machine, id, state }| EventFilter { machine, id, state });
        let from = from.as_deref().map(parse_start).transpose()?;
        let request = SetWebhook {
            url,
            filter: filter.unwrap_or_default(),
            paused: paused.unwrap_or_default(),
            from,
            max_attempts,
            secret: parse_secret(secret)?,
        };
        reply(self.0.set_webhook(&context, name, request).await?)
    }

    async fn rotate_webhook_secret(
        &self,
        request: Request<pb::RotateRequest>,
    ) -> Reply<pb::WebhookChanged> {
        let (context, pb::RotateRequest { name, secret, overlap_ms }) = split(request)?;
        let request = RotateSecret { secret: parse_secret(secret)?, overlap_ms };
        reply(self.0.rotate_webhook_secret(&context, name, request).await?)
    }

    async fn list_parked(&self, request: Request<pb::ListParkedRequest>) -> Reply<pb::ParkedPage> {
        let (context, pb::ListParkedRequest { name, limit, cursor }) = split(request)?;
        read_reply(self.0.list_parked(&context, name, Page { limit, cursor }).await?)
    }

    async fn redeliver_parked(
        &self,
        request: Request<pb::ParkedRequest>,
    ) -> Reply<pb::ParkedChanged> {
        let (context, pb::ParkedRequest { name, id, all }) = split(request)?;
        reply(self.0.redeliver_parked(&context, name, parse_selection(id, all)?).await?)
    }

    async fn discard_parked(
        &self,
        request: Request<pb::ParkedRequest>,
    ) -> Reply<pb::ParkedChanged> {
        let (context, pb::ParkedRequest { name, id, all }) = split(request)?;
        reply(self.0.discard_parked(&context, name, parse_selection(id, all)?).await?)
    }

    async fn delete_webhook(&self, request: Request<pb::NameRequest>) -> Reply<pb::WebhookChanged> {
        let (context, message) = split(request)?;
        reply(self.0.delete_webhook(&context, message.name).await?)
    }
}

/// Separates the context that the middleware has attached from the message.
fn split<T>(request: Request<T>) -> Result<(RequestContext, T)> {
    let (_, mut extensions, message) = request.into_parts();
    Ok((extensions.remove().ok_or_else(|| ApiError::internal("no request context"))?, message))
}

impl RequestContext {
    /// Applies the fields `timeout` and `consistency` of a request message.
    fn with_options(
        mut self,
        timeout: Option<String>,
        consistency: Option<String>,
    ) -> Result<Self> {
        timeout.map(|text| self.set_timeout(&text)).transpose()?;
        self.consistency = consistency.map_or(Ok(self.consistency), |text| text.parse())?;
        Ok(self)
    }
}

fn reply<T>(value: impl Into<T>) -> Reply<T> {
    Ok(Response::new(value.into()))
}

fn read_reply<T>(read: Read<impl Into<T>>) -> Reply<T> {
    Ok(Response::from_parts(
        MetadataMap::from_headers(read.headers),
        read.value.into(),
        Extensions::new(),
    ))
}

fn stream_reply<T: 'static, U: Into<T> + 'static>(
    subscription: Subscription<U>,
) -> Reply<Stream<T>> {
    let mut response = Response::new(subscription.items.map_ok(Into::into).err_into().boxed());
    response
        .extensions_mut()
        .insert(Interruptible { interrupt: subscription.interrupt, last_frame: error_trailers });
    Ok(response)
}
