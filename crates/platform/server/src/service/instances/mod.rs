//! Creating, reading, listing and deleting instances.
//!
//! - `proposals`: single and signed proposals, transactions and sessions
//! - `batch`: many independent proposals in one request
//! - `reads`: many instances in one request
//! - `bulk`: operations on all instances that match a filter
//! - `children`: listing and abandoning children
//! - `wait`: waiting until an instance reaches a state

pub(super) mod batch;
mod children;
pub(super) mod proposals;
mod reads;
pub(super) mod wait;

use std::sync::Arc;

use quorate::RequestId;
use quorate_api::access::Role;
use quorate_api::batch::Mutation;
use quorate_api::deletion::Deletion;
use quorate_api::history::{HistoryList, HistoryPage};
use quorate_api::instance::{Count, CreateInstance, Instance, ListPage};
use quorate_api::outcome::Outcome;
use quorate_api::problem::ProblemCode;
use quorate_api::token::Etag;
use quorate_machine::Import;
use quorate_machine::{Command, Filter, Hash, MAX_ID_BYTES, Reply, View};
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::{Page, Read, RequestContext, Service, incidents};
use crate::error::{ApiError, Result};
use crate::feed::decode_record;
use crate::query;
use crate::service::request::context::{flag, parse_duration};
use crate::service::request::read::page_len;

/// Selects instances for a list. An instance must match all fields that are set.
#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct InstanceFilter {
    /// Only instances whose id starts with this text.
    prefix: Option<String>,
    /// Only instances in this state or its descendants.
    state: Option<String>,
    /// Only instances that have been in their state for at least this long, such as `1h`.
    older_than: Option<String>,
    /// `id`, `entered`, or the part of an index that follows the equalities in `where`, such as
    /// `created` or `ctx.amount`. Add ` desc` to reverse the order. By default, the list is in the order
    /// of the index that it uses.
    order_by: Option<String>,
    /// Include the context of each instance.
    #[serde(default, rename = "context", deserialize_with = "flag")]
    with_context: bool,
    /// Count the tasks, children, messages and other open work of each instance.
    #[serde(default, rename = "open_work", deserialize_with = "flag")]
    with_open_work: bool,
}

/// How an instance is deleted. All options but `etag` need an operator.
pub(crate) struct DeleteOptions {
    /// Allows the deletion of an instance that is not in a final state.
    pub(crate) force_reason: Option<String>,
    /// Allows the deletion of an instance whose undo log has entries.
    pub(crate) skip_undo: bool,
    pub(crate) etag: Option<Etag>,
    /// Also erases what the feed has recorded.
    pub(crate) purge: bool,
}

impl Service {
    pub(crate) async fn create_instance(
        &self,
        context: &RequestContext,
        machine: String,
        request: CreateInstance,
    ) -> Result<Outcome> {
        self.authorize_machine(context, Role::Proposer, &machine)?;
        let options = context.write_options()?;
        let id =
            request.id.map_or_else(|| generate_id(&machine, options.request_id.as_ref()), Ok)?;
        let fields = encode_context(request.context);
        let CreateInstance { state, created_ms, entered_ms, allow_overdue, skip_undo, .. } =
            request;
        let line = &mut Mutation {
            state,
            created_ms,
            entered_ms,
            allow_overdue,
            skip_undo,
            ..Mutation::default()
        };
        let command = Command::creation(machine, id, fields, take_import(line)?);
        let command = self.authorize_import(context, command)?;
        self.record_outcome(self.execute(options, command).await?)
    }

    pub(crate) async fn get_instance(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
    ) -> Result<Read<Instance>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let mut read =
            self.look_up_recent(context, move |view| view.instance(&machine, &id)).await?;
        incidents::redact(context, &mut read.value.incidents);
        Ok(read)
    }

    pub(crate) async fn list_instances(
        &self,
        context: &RequestContext,
        machine: String,
        filter: InstanceFilter,
        condition: Option<String>,
        page: Page,
    ) -> Result<Read<ListPage>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let limit = page_len(page.limit)?;
        let InstanceFilter { prefix, state, older_than, order_by, with_context, with_open_work } =
            filter;
        let prefix = check_prefix(prefix.unwrap_or_default())?;
        let min_age = older_than.map(|text| parse_duration("older_than", &text)).transpose()?;
        let min_age_ms = min_age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        // The state machine checks that the cursor is from the same filter and order.
        let cursors = self.cursors(("instances", &machine))?;
        let after = cursors.decode(page.cursor)?;
        let query = move |view: &View, now_ms: u64| {
            let filter =
                Filter { prefix, state, min_age_ms, condition, order_by, now_ms, with_context };
            let page = view.list(&machine, &filter, limit, after.as_deref())?;
            let ids = page.instances.iter().map(|row| row.id.as_str());
            let open_work = with_open_work.then(|| view.open_work(&machine, ids)).transpose()?;
            Ok(ListPage { open_work, cursor: cursors.encode(page.cursor), ..page })
        };
        self.scan(context, query).await
    }

    /// Counts all instances from counters, or those that satisfy `condition` in bounded steps on
    /// one view.
    pub(crate) async fn count_instances(
        &self,
        context: &RequestContext,
        machine: String,
        condition: Option<String>,
    ) -> Result<Read<Count>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let Some(condition) = condition else {
            return self.scan(context, move |view, _| view.count(&machine)).await;
        };
        let start = move |view: &View, now_ms| {
            Ok((Arc::new(view.clone()), view.tally(&machine, condition, now_ms)?))
        };
        let Read { value: (view, mut tally), headers } = self.scan(context, start).await?;
        let steps = async {
            while !tally.is_complete {
                let permit = self.acquire(context, &self.shares.scans).await?;
                let view = Arc::clone(&view);
                let step = move || view.count_step(&mut tally).map(|()| tally);
                tally = query::run(permit, step).await?;
            }
            Ok(Read { value: tally.count, headers })
        };
        let limit = context.timeout.unwrap_or(self.timeouts.proposal);
        timeout(limit, steps).await.unwrap_or_else(|_| {
            Err(ApiError::new(
                ProblemCode::TimedOut,
                "the count ran out of time",
                "raise the timeout, or add the field that `where` compares to the machine's `indexes`",
            ))
        })
    }

    /// Returns one page of an instance's history, starting at the revision `from`.
    pub(crate) async fn get_history(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
        from: Option<u64>,
        limit: Option<i64>,
    ) -> Result<Read<HistoryPage>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let limit = page_len(limit)?;
        self.scan(context, move |view, _| view.history(&machine, &id, from, limit))
            .await?
            .try_map(|page| page.try_map_records(decode_record))
    }

    /// Returns the histories of some of the instances that match a prefix, a state and a condition.
    pub(crate) async fn list_histories(
        &self,
        context: &RequestContext,
        machine: String,
        prefix: Option<String>,
        state: Option<String>,
        condition: Option<String>,
        page: Page,
    ) -> Result<Read<HistoryList>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let limit = page_len(page.limit)?;
        let prefix = check_prefix(prefix.unwrap_or_default())?;
        let cursors = self.cursors(("histories", &machine))?;
        let after = cursors.decode(page.cursor)?;
        let query = move |view: &View, now_ms| {
            let filter = Filter { prefix, state, condition, now_ms, ..Filter::default() };
            view.histories(&machine, &filter, limit, after.as_deref())
        };
        self.scan(context, query).await?.try_map(|(pages, cursor)| {
            let pages = pages.into_iter().map(|page| page.try_map_records(decode_record));
            Ok(HistoryList {
                histories: pages.collect::<Result<_>>()?,
                cursor: cursors.encode(cursor),
            })
        })
    }

    /// Deletes an instance with its history.
    pub(crate) async fn delete_instance(
        &self,
        context: &RequestContext,
        machine: String,
        id: String,
        options: DeleteOptions,
    ) -> Result<Deletion> {
        let DeleteOptions { force_reason, skip_undo, etag, purge } = options;
        let role = if purge || skip_undo { Role::Operator } else { Role::Proposer };
        self.authorize_machine(context, role, &machine)?;
        if let Some(reason) = &force_reason {
            self.authorize_force(context, &machine, reason)?;
        }
        let force = force_reason.is_some();
        let command = if purge {
            Command::Purge { machine, id, force, skip_undo, etag }
        } else {
            Command::Delete { machine, id, force, skip_undo, etag }
        };
        let deleted = match self
            .execute(context.write_options()?, command)
            .await?
            .map(|proposed| proposed.reply)
        {
            Ok(Reply::Deleted(deleted)) => deleted,
            Ok(_) => return Err(ApiError::unexpected_reply()),
            Err(rejection) => return Ok(Deletion::Rejected(rejection)),
        };
        let machine = &deleted.machine;
        let by = context.caller.as_ref().map(|caller| &*caller.name);
        if force || skip_undo {
            let (id, state, reason) = (&deleted.id, &deleted.state, force_reason);
            tracing::warn!(target: "audit", machine, id, state, by, reason, skip_undo, "an instance was deleted by force");
        }
        if purge {
            // Without the id, which may itself be what had to be erased.
            let index = deleted.index;
            tracing::warn!(target: "audit", machine, index, by, "an instance was purged");
        }
        Ok(Deletion::Deleted(deleted.into()))
    }

    /// A change that bypasses the definition needs an operator and a reason.
    pub(super) fn authorize_force(
        &self,
        context: &RequestContext,
        machine: &str,
        reason: &str,
    ) -> Result<()> {
        self.authorize_machine(context, Role::Operator, machine)?;
        if reason.trim().is_empty() {
            let hint = "give a reason, so that others can see later why the change was forced";
            return Err(ApiError::invalid_argument("a forced change requires a reason", hint));
        }
        Ok(())
    }
}

/// Refuses a prefix that no id can have.
pub(super) fn check_prefix(prefix: String) -> Result<String> {
    if prefix.len() > MAX_ID_BYTES || prefix.contains(char::is_control) {
        let hint = format!("an id has at most {MAX_ID_BYTES} bytes, and no control characters");
        return Err(ApiError::invalid_argument("no id can start with this `prefix`", hint));
    }
    Ok(prefix)
}

/// Generates an instance id. It is derived from the request id if there is one, because a retry
/// must propose the same command.
fn generate_id(machine: &str, request_id: Option<&RequestId>) -> Result<String> {
    let mut bytes = [0; 16];
    match request_id {
        None => getrandom::fill(&mut bytes).map_err(ApiError::internal)?,
        Some(RequestId::Key(key)) => bytes = Hash::of(&[machine.as_bytes(), &[0, 0], key]).first(),
        Some(RequestId::Session { session, sequence, .. }) => {
            bytes = Hash::of(&[
                machine.as_bytes(),
                &[0, 1],
                &session.to_be_bytes(),
                &sequence.to_be_bytes(),
            ])
            .first();
        }
    }
    Ok(hex::encode(bytes))
}

/// Encodes the context of a creation. A retry may travel alone or in a batch, and must be the same
/// command either way.
fn encode_context(fields: Option<Map<String, Value>>) -> Option<String> {
    fields.filter(|fields| !fields.is_empty()).map(|fields| Value::Object(fields).to_string())
}

fn take_import(request: &mut Mutation) -> Result<Option<Import>> {
    Import::take_from(request).map_err(|error| {
        ApiError::invalid_argument(error.to_string(), "set `state` to import an instance")
    })
}

#[cfg(test)]
mod tests {
    use quorate::RequestId;

    /// A retry may reach a node that runs a newer version, which must generate the same id.
    #[test]
    fn generated_ids_are_stable() {
        let generate = |request_id| super::generate_id("door", Some(&request_id)).unwrap();
        assert_eq!(generate(RequestId::Key("k".into())), "13149a4bd436f377785ad5f637d0d10a");
        let session = RequestId::Session { session: 7, sequence: 3, acknowledged: 2 };
        assert_eq!(generate(session), "3758d2a87e57a9706cea362c8c7b73ca");
    }
}
