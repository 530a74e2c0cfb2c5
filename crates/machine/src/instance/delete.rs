//! Deletes an instance.

use quorate_api::token::Etag;

use super::reply::Deleted;
use super::write::Writer;
use crate::error::{Applied, Reason};
use crate::events::Details;

impl Writer<'_> {
    /// Deletes an instance in a final state, or with `force` in any state.
    pub(crate) fn delete(
        &mut self,
        machine: String,
        id: String,
        force: bool,
        etag: Option<Etag>,
    ) -> Applied<Deleted> {
        let entry = self.entry;
        let Some(instance) = self.load_current(&machine, &id) else {
            return Err(self.not_found(&machine, &id));
        };
        if etag.is_some_and(|etag| etag != self.db.etag(&instance.record)) {
            return Err(instance.reject(entry, Reason::EtagChanged));
        }
        let state = instance.state_name().to_owned();
        if !instance.is_final() && !force {
            return Err(instance.reject(entry, Reason::NotFinal { state }));
        }
        let revision = instance.record.revision;
        self.write_deletion(instance, Details::of(entry, None));
        let index = entry.entry.index.0;
        Ok(Deleted { machine, id, state, revision, index, term: entry.entry.term.0 })
    }
}
