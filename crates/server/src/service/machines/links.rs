//! Checks a new definition against the machines that it reaches, and those that reach it.
//!
//! These checks read the cluster before the definition is proposed, so they can be outdated. That is
//! harmless, because what they miss fails at run time with an event (`docs/reference/children.md`).
//! The check of the author's roles is the only one that protects anything, and it reads no
//! definition.

use std::sync::Arc;

use quorate_api::access::Role;
use quorate_machine::{
    Checked, Definition, Diagnostic, Format, Registry, Severity, Span, View, link,
};

use crate::error::{ApiError, Result};
use crate::service::{RequestContext, Service};

/// The most machines that take part in a simulation beside the simulated one.
const MAX_SIMULATED_MACHINES: usize = 32;

/// The machines against which a new definition is checked.
#[derive(Default)]
pub(super) struct Linked {
    /// Those that it names, with their latest versions.
    reached: Vec<(String, Option<Arc<Definition>>)>,
    /// Those that name it, as far as its author may read them.
    reaching: Vec<Arc<Definition>>,
}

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

    /// Reads the machines against which `definition` is checked, except those in `pending`.
    pub(super) async fn read_linked(
        &self,
        context: &RequestContext,
        definition: &Arc<Definition>,
        pending: Vec<String>,
    ) -> Result<Linked> {
        if definition.reached_machines().is_empty() && definition.version() == 1 {
            return Ok(Linked::default());
        }
        let new = Arc::clone(definition);
        let caller = context.clone();
        let query = move |registry: &Registry, _| {
            // Applying a definition again must succeed, whatever has become of the others.
            if registry.definition(new.name(), Some(new.version())).is_ok() {
                return Ok(Linked::default());
            }
            let is_settled = |machine: &str| !pending.iter().any(|it| it == machine);
            let latest = |machine: &str| {
                let own = (machine == new.name()).then(|| Arc::clone(&new));
                (machine.to_owned(), own.or_else(|| registry.definition(machine, None).ok()))
            };
            let names = new.reached_machines().into_iter().filter(|machine| is_settled(machine));
            let mut reaching = registry.definitions_reaching(new.name());
            reaching.retain(|it| is_settled(it.name()) && caller.has_role(Role::Reader, it.name()));
            Ok(Linked { reached: names.map(latest).collect(), reaching })
        };
        Ok(self.read(context, query).await?.value)
    }
}

impl Linked {
    /// Adds an error for each expectation of the definition that another machine does not meet.
    /// The reverse is only a warning, or two machines that name each other could never change.
    pub(super) fn check(self, checked: &mut Checked, source: &str, format: Format) {
        let Some(definition) = checked.definition.clone() else { return };
        for other in &self.reaching {
            let broken = link::check(other, &definition).into_iter();
            checked.warnings.extend(broken.map(|error| Diagnostic {
                severity: Severity::Warning,
                message: format!(
                    "`{}` of {:?} will fail: {}",
                    error.path,
                    other.name(),
                    error.message
                ),
                hint: Some(format!("apply a new version of {:?} too", other.name())),
                path: String::new(),
                span: Span::default(),
                line: 1,
                column: 1,
            }));
        }
        let errors = self.reached.iter().flat_map(|(machine, latest)| match latest {
            Some(other) => link::check(&definition, other),
            None => link::missing(&definition, machine),
        });
        checked.add_link_errors(source, format, errors.collect());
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
