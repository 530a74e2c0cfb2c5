//! How [streams](crate::stream) follow their instance from its creation to its deletion.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::stream::{AttemptEnd, StreamExtent};
use quorate_definition::Definition;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};

use super::{Apply, Database, Instance, NewInstance};
use crate::chart::Appended;
use crate::cost::{LOOKUP_COST, SEEK_COST};
use crate::error::Reason;
use crate::events::EventId;
use crate::storage::audit::Audit;
use crate::stream::{Head, MAX_KEPT_STREAMS, StreamKey, StreamWriter, admits_stored_items};
use crate::task::Task;

impl NewInstance<'_> {
    /// The lengths with which the streams of `definition` start. Only an import has any but 0.
    pub(crate) fn stream_lengths(&self, definition: &Definition) -> Vec<u64> {
        let length = |name: &str| Some(self.import?.streams.get(name)?.length);
        definition.streams().iter().map(|stream| length(&stream.name).unwrap_or(0)).collect()
    }
}

impl Instance<'_> {
    fn stream_key<'a>(&self, name: &'a str) -> StreamKey<'a> {
        StreamKey { owner: self.record.history.created(), name }
    }

    fn has_streams(&self) -> bool {
        !self.definition.streams().is_empty() || self.record.relations().has_undeclared_streams
    }

    /// Lets expressions see the lengths that the streams will have once `appends` are written.
    pub(crate) fn count_appends(&mut self, appends: &[Appended]) {
        for (stream, length) in self.definition.streams().iter().zip(&mut self.stream_lengths) {
            *length += appends.iter().filter(|it| it.stream == stream.name).count() as u64;
        }
    }
}

impl Database {
    /// The lengths that the streams of `definition` have in the instance that `owner` has created.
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

    /// Reads the streams of an instance that have ever had a record.
    fn stream_heads(&self, instance: &Instance<'_>, meter: &Meter) -> Vec<(String, Head)> {
        if instance.record.relations().has_undeclared_streams {
            let heads = Head::read_all(&self.storage, instance.record.history.created());
            meter.charge(SEEK_COST + LOOKUP_COST * heads.len());
            return heads;
        }
        let read = |name: &str| {
            meter.charge(LOOKUP_COST);
            Some((name.to_owned(), Head::read(&self.storage, instance.stream_key(name))?))
        };
        instance.definition.streams().iter().filter_map(|stream| read(&stream.name)).collect()
    }

    /// Lists the streams that an instance declares, and those that it has kept from other versions.
    pub(super) fn describe_streams(
        &self,
        instance: &Instance<'_>,
    ) -> BTreeMap<String, StreamExtent> {
        let declared = instance.definition.streams().iter();
        let mut extents: BTreeMap<_, _> =
            declared.map(|it| (it.name.to_string(), StreamExtent::default())).collect();
        let heads = self.stream_heads(instance, &Meter::default());
        extents.extend(heads.into_iter().map(|(name, head)| (name, head.extent)));
        extents
    }

    /// Checks that an instance can take its streams to the newest version. Items are never converted,
    /// so their readers rely on the new type admitting all that the old one did.
    pub(crate) fn check_streams_migrate(
        &self,
        instance: &Instance<'_>,
        allow_data_loss: bool,
        meter: &Meter,
    ) -> Result<(), Reason> {
        let machine = self.catalog.known(instance.definition.name());
        let new = machine.latest();
        let heads = self.stream_heads(instance, meter);
        let kept = heads.iter().map(|(name, _)| name.as_str());
        let names: BTreeSet<&str> = kept.chain(new.streams().iter().map(|it| &*it.name)).collect();
        if names.len() > MAX_KEPT_STREAMS {
            return Err(Reason::TooManyStreams { max: MAX_KEPT_STREAMS as u64 });
        }
        if heads.is_empty() || allow_data_loss {
            return Ok(());
        }
        meter.charge(new.canonical_json().len() / JSON_BYTES_PER_UNIT);
        for (stream, head) in heads {
            if head.open_attempts > 0 && new.stream(&stream).is_none() {
                return Err(Reason::StreamInUse { stream });
            }
            let Some(declared) = new.stream(&stream).filter(|_| head.has_items()) else { continue };
            let old = head.version.and_then(|version| machine.definition(version).stream(&stream));
            if !old.is_some_and(|old| admits_stored_items(&declared.items, &old.items)) {
                return Err(Reason::StreamTypeChanged { stream });
            }
        }
        Ok(())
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

impl Apply<'_> {
    pub(crate) fn streams_mut(&mut self) -> StreamWriter<'_> {
        self.db.streams.writer(&mut self.db.storage, &mut self.db.quota, self.entry, self.meter)
    }

    /// Reserves the offsets of the records that will be imported into a new instance.
    pub(super) fn reserve_streams(&mut self, instance: &mut Instance<'_>, new: NewInstance<'_>) {
        for (name, extent) in new.import.into_iter().flat_map(|import| &import.streams) {
            if extent.next_offset > 0 {
                self.streams_mut().reserve(
                    instance.stream_key(name),
                    &instance.definition,
                    *extent,
                );
                if instance.definition.stream(name).is_none() {
                    instance.record.relations_mut().has_undeclared_streams = true;
                }
            }
        }
    }

    /// Writes what a revision appends.
    pub(crate) fn write_appends(&mut self, instance: &Instance<'_>, appends: Vec<Appended>) {
        if !appends.is_empty() || instance.is_final() {
            self.wake_readers(instance);
        }
        let mut by_stream = BTreeMap::<_, Vec<_>>::new();
        for Appended { stream, item } in appends {
            by_stream.entry(stream).or_default().push(item);
        }
        for (name, items) in by_stream {
            self.streams_mut().append(
                instance.stream_key(&name),
                &instance.definition,
                items,
                None,
            );
        }
    }

    /// Tells the readers of each stream to which the attempt of `task` has appended how it ends.
    pub(crate) fn write_attempt_end(&mut self, task: &Task, end: AttemptEnd) {
        for (name, first_offset) in task.first_offsets() {
            let key = StreamKey { owner: task.item.run.owner, name };
            let attempt = self.db.tasks.stream_attempt(task, *first_offset);
            self.streams_mut().end_attempt(key, attempt, end);
            self.db.streams.note_change(self.db.tasks.machine_of(task), &task.instance);
        }
    }

    /// Takes the streams of an instance, which still has its old version, to the version `new`.
    pub(super) fn migrate_streams(&mut self, instance: &mut Instance<'_>, new: &Definition) {
        self.wake_readers(instance);
        for (name, head) in self.db.stream_heads(instance, self.meter) {
            self.streams_mut().migrate(instance.stream_key(&name), &head, new);
            if new.stream(&name).is_none() {
                instance.record.relations_mut().has_undeclared_streams = true;
            }
        }
        instance.stream_lengths =
            self.db.stream_lengths(instance.record.history.created(), new, self.meter);
    }

    pub(super) fn delete_streams(&mut self, instance: &Instance<'_>) {
        self.wake_readers(instance);
        for (name, head) in self.db.stream_heads(instance, self.meter) {
            self.streams_mut().delete(instance.stream_key(&name), &head);
        }
    }

    fn wake_readers(&mut self, instance: &Instance<'_>) {
        if instance.has_streams() {
            self.db.streams.note_change(instance.definition.name(), instance.id);
        }
    }
}
