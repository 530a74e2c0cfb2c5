//! Updates an instance's [streams](crate::stream) when it is created, migrated or deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::stream::{AttemptEnd, StreamExtent};
use quorate_definition::Definition;
use quorate_definition::meter::Meter;

use super::{Apply, Database, Instance, NewInstance};
use crate::catalog::Machine;
use crate::chart::Appended;
use crate::cost::{LOOKUP_COST, SEEK_COST};
use crate::error::Reason;
use crate::events::EventId;
use crate::storage::audit::Audit;
use crate::stream::{Head, StreamKey, StreamWriter};
use crate::task::Task;
use crate::topic::Topic;

impl NewInstance<'_> {
    /// The imported streams that have ever had a record.
    fn imported_streams(&self) -> impl Iterator<Item = (&String, &StreamExtent)> {
        let all = self.import.into_iter().flat_map(|import| &import.streams);
        all.filter(|(_, extent)| extent.next_offset > 0)
    }

    /// Checks that the machine declares each imported stream.
    pub(crate) fn check_streams(&self, machine: &Machine) -> Result<(), Reason> {
        let unknown = self.imported_streams().find(|(name, _)| machine.declaring(name).is_none());
        unknown.map_or(Ok(()), |(name, _)| Err(Reason::StreamNotFound { stream: name.clone() }))
    }

    /// The initial lengths of the streams of `definition`. They are 0, except in an import.
    pub(crate) fn stream_lengths(&self, definition: &Definition) -> Vec<u64> {
        let length = |name: &str| Some(self.import?.streams.get(name)?.length);
        definition.streams().iter().map(|stream| length(&stream.name).unwrap_or(0)).collect()
    }
}

impl Instance<'_> {
    fn stream_key<'a>(&self, name: &'a str) -> StreamKey<'a> {
        StreamKey { owner: self.record.history.created(), name }
    }

    /// Adds `appends` to the cached stream lengths, so expressions see them before the write.
    pub(crate) fn count_appends(&mut self, appends: &[Appended]) {
        for (stream, length) in self.definition.streams().iter().zip(&mut self.stream_lengths) {
            *length += appends.iter().filter(|it| it.stream == stream.name).count() as u64;
        }
    }
}

impl Database {
    /// Reads the length of each stream of `definition`, for the instance created by event `owner`.
    pub(crate) fn stream_lengths(
        &self,
        owner: EventId,
        definition: &Definition,
        meter: &Meter,
    ) -> Vec<u64> {
        meter.charge(LOOKUP_COST * definition.streams().len());
        let keys = definition.streams().iter().map(|it| StreamKey { owner, name: &it.name });
        keys.map(|key| Head::read(&self.storage, key).map_or(0, |it| it.extent.length)).collect()
    }

    /// Returns the newest definition that declares `stream`. Panics if there is none.
    fn declaring(&self, instance: &Instance<'_>, stream: &str) -> Arc<Definition> {
        let declaring = self.catalog.known(instance.definition.name()).declaring(stream);
        Arc::clone(declaring.expect("the machine declares the stream"))
    }

    /// Reads the name and the metadata of each of an instance's streams that has ever had a record.
    fn stream_heads(&self, instance: &Instance<'_>, meter: &Meter) -> Vec<(String, Head)> {
        if !self.catalog.known(instance.definition.name()).has_streams() {
            return Vec::new();
        }
        let heads = Head::read_all(&self.storage, instance.record.history.created());
        meter.charge(SEEK_COST + LOOKUP_COST * heads.len());
        heads
    }

    /// Returns the offsets of each stream that had records, or that the instance's version or the
    /// newest version declares.
    pub(super) fn describe_streams(
        &self,
        instance: &Instance<'_>,
    ) -> BTreeMap<String, StreamExtent> {
        let latest = self.catalog.known(instance.definition.name()).latest();
        let declared = instance.definition.streams().iter().chain(latest.streams());
        let mut extents: BTreeMap<_, _> =
            declared.map(|it| (it.name.to_string(), StreamExtent::default())).collect();
        let heads = self.stream_heads(instance, &Meter::default());
        extents.extend(heads.into_iter().map(|(name, head)| (name, head.extent)));
        extents
    }

    pub(crate) fn audit_streams(
        &self,
        instances: &[Instance<'_>],
        tasks: &[Task],
        audit: &mut Audit,
    ) {
        self.streams.audit_deleted(&self.storage, audit);
        for instance in instances {
            for (name, head) in self.stream_heads(instance, &Meter::default()) {
                let key = instance.stream_key(&name);
                self.streams.audit_stream(&self.storage, key, &head, audit);
                let own = tasks.iter().filter(|task| task.item.run.owner == key.owner);
                let open = own.filter(|task| task.first_offset_in(&name).is_some()).count();
                audit.compare("open attempts of a stream", head.open_attempts, open as u64);
            }
        }
    }
}

pub(crate) fn streams_mut<'a>(apply: &'a mut Apply<'_>) -> StreamWriter<'a> {
    apply.db.streams.writer(&mut apply.db.storage, &mut apply.db.quota, apply.entry, apply.meter)
}

/// Reserves the offsets of the records that will be imported into a new instance.
pub(super) fn reserve_streams(
    apply: &mut Apply<'_>,
    instance: &Instance<'_>,
    new: NewInstance<'_>,
) {
    for (name, extent) in new.imported_streams() {
        let declaring = apply.db.declaring(instance, name);
        streams_mut(apply).reserve(instance.stream_key(name), &declaring, *extent);
    }
}

/// Writes the stream items that a revision appends.
pub(crate) fn write_appends(
    apply: &mut Apply<'_>,
    instance: &Instance<'_>,
    appends: Vec<Appended>,
) {
    if !appends.is_empty() || instance.is_final() {
        wake_readers(apply, instance);
    }
    let mut by_stream = BTreeMap::<_, Vec<_>>::new();
    for Appended { stream, item } in appends {
        by_stream.entry(stream).or_default().push(item);
    }
    for (name, items) in by_stream {
        let declaring = apply.db.declaring(instance, &name);
        streams_mut(apply).append(instance.stream_key(&name), &declaring, items, None);
    }
}

/// Appends an end-of-attempt record to each stream that the current attempt of `task` wrote to.
/// Returns the task with its list of written streams cleared.
pub(crate) fn write_attempt_end(apply: &mut Apply<'_>, task: &Task, end: AttemptEnd) -> Task {
    let has_gap = end == AttemptEnd::Completed && task.appends.is_incomplete;
    let end = if has_gap { AttemptEnd::Incomplete } else { end };
    for (name, first_offset) in &task.appends.first_offsets {
        let key = StreamKey { owner: task.item.run.owner, name };
        let attempt = apply.db.tasks.stream_attempt(task, *first_offset);
        streams_mut(apply).end_attempt(key, attempt, end);
        let topic = Topic::streams(apply.db.tasks.machine_of(task), &task.instance);
        apply.db.storage.changed.push(topic);
    }
    task.without_appends()
}

pub(super) fn delete_streams(apply: &mut Apply<'_>, instance: &Instance<'_>) {
    wake_readers(apply, instance);
    for (name, head) in apply.db.stream_heads(instance, apply.meter) {
        streams_mut(apply).delete(instance.stream_key(&name), &head);
    }
}

fn wake_readers(apply: &mut Apply<'_>, instance: &Instance<'_>) {
    if apply.db.catalog.known(instance.definition.name()).has_streams() {
        apply.db.storage.changed.push(Topic::streams(instance.definition.name(), instance.id));
    }
}
