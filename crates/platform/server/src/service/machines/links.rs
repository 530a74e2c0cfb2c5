//! The machines that a definition reaches, and those that reach it.

use std::sync::Arc;

use quorate_api::access::Role;
use quorate_machine::{Definition, View};

use crate::error::{ApiError, Result};
use crate::service::{RequestContext, Service};

/// The maximum number of machines that take part in a simulation beside the simulated one.
const MAX_SIMULATED_MACHINES: usize = 32;
/// The maximum number of versions that the refusal of a deletion names.
const MAX_NAMED_DEPENDENTS: usize = 10;

impl Service {
    /// Keeps a definition from doing to other machines what its author may not do.
    pub(super) fn authorize_reach(
        &self,
        context: &RequestContext,
        definition: &Definition,
    ) -> Result<()> {
        for machine in definition.reached_machines() {
            self.authorize_machine(context, Role::Proposer, machine)?;
            let Some(held) = context.roles_for(machine) else { continue };
            if let Some(role) = definition.send_roles().iter().find(|role| !held.contains(role)) {
                return Err(ApiError::forbidden(
                    format!("`sendRoles` has {role:?}, which you lack for machine {machine:?}"),
                    format!("ask an operator for the role `{role}:{machine}`, or remove it"),
                ));
            }
        }
        Ok(())
    }

    /// Lists the versions in use that name `machine`, as far as the caller may read them. The list only
    /// explains a rejection, so it is empty if the read fails.
    pub(super) async fn dependents(&self, context: &RequestContext, machine: String) -> String {
        let read = self.scan(context, move |view, _| Ok(view.dependents(&machine))).await;
        let all = read.map(|read| read.value).unwrap_or_default();
        let visible = all.iter().filter(|it| context.has_role(Role::Reader, it.name()));
        let names = visible.map(|it| format!("{} version {}", it.name(), it.version()));
        names.take(MAX_NAMED_DEPENDENTS).collect::<Vec<_>>().join(", ")
    }
}

/// Returns the latest versions of the other machines that `root` reaches, directly or not.
pub(super) fn reachable(
    view: &View,
    root: &Arc<Definition>,
    is_visible: impl Fn(&str) -> bool,
) -> Vec<Arc<Definition>> {
    let mut found = vec![Arc::clone(root)];
    let mut visited = 0;
    while let Some(definition) = found.get(visited).cloned() {
        visited += 1;
        for machine in definition.reached_machines() {
            let is_new = found.iter().all(|it| it.name() != machine);
            if is_new && is_visible(machine) && found.len() <= MAX_SIMULATED_MACHINES {
                found.extend(view.definition(machine, None).ok());
            }
        }
    }
    found.split_off(1)
}
