//! Lists incidents and waiting work.

use quorate_api::incident::{IncidentFilter, IncidentList, WaitingList};

use crate::http::Operation;
use crate::operations::draft::Draft;
use crate::operations::reads::list::List;
use crate::{Client, Machine};

/// Incidents and waiting work.
impl Client {
    /// Lists the incidents of a machine that match a filter, oldest first. The first page also
    /// counts all incidents of the machine by their cause.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `machine_not_found`. See also [`List::page`].
    pub fn list_incidents(
        &self,
        machine: impl Machine,
        filter: &IncidentFilter,
    ) -> List<IncidentList> {
        let IncidentFilter { instance, kind, state, name, code } = filter;
        let operation = Operation::get(&["v1", "machines", machine.name(), "incidents"])
            .query("instance", instance.as_ref())
            .query("kind", kind.map(|kind| kind.as_str()))
            .query("state", state.as_ref())
            .query("name", name.as_ref())
            .query("code", code.as_ref());
        List::new(Draft::new(self, machine.name()), operation)
    }

    /// Lists the work of a machine that is blocked by a transient condition, oldest first.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `machine_not_found`. See also [`List::page`].
    pub fn list_waiting(&self, machine: impl Machine) -> List<WaitingList> {
        let operation = Operation::get(&["v1", "machines", machine.name(), "waiting"]);
        List::new(Draft::new(self, machine.name()), operation)
    }
}
