//! Configurations: the sets of states that are active together (SCXML, section 3.11).

use std::sync::Arc;

use crate::foundation::names::LEAF_SEPARATOR;
use crate::model::chart::{StateId, Transition};
use crate::model::definition::Definition;

/// The active states of an instance: one leaf, or a parallel state with one leaf in each of its
/// regions. The ancestors of these are active too.
///
/// ```
/// # use quorate_definition::{Format, parse};
/// let source = r#"
///     format = 1
///     machine = "lamp"
///     version = 1
///     initial = "Plugged"
///     [states.Plugged]
///     type = "parallel"
///     states.Light = { initial = "Off", states = { Off.on.flip = "On", On.on.flip = "Off" } }
///     states.Link = { initial = "Down", states = { Down.on.ping = "Up", Up.on.drop = "Down" } }
/// "#;
/// let lamp = parse(source, Format::Toml).definition.ok_or("invalid definition")?;
/// assert_eq!(lamp.configuration(lamp.initial()).name(), "Plugged.Light.Off,Plugged.Link.Down");
///
/// let online = lamp.parse_configuration("Plugged.Link.Up").ok_or("no such state")?;
/// assert_eq!(online.name(), "Plugged.Light.Off,Plugged.Link.Up");
/// # Ok::<(), &str>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Configuration {
    state: StateId,
    regions: Vec<StateId>,
    name: Arc<str>,
}

impl Configuration {
    /// The innermost active state outside all regions: the parallel state, or else the leaf.
    pub fn state(&self) -> StateId {
        self.state
    }

    /// The leaf of each region, in the order of the regions' names. Empty outside a parallel state.
    pub fn regions(&self) -> &[StateId] {
        &self.regions
    }

    /// The active states that have no children. There is at least one.
    pub fn leaves(&self) -> &[StateId] {
        if self.regions.is_empty() { std::slice::from_ref(&self.state) } else { &self.regions }
    }

    /// The paths of the [leaves](Self::leaves), joined by commas. This is the `state` of an instance.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the [name](Self::name) without copying it.
    pub fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }
}

impl Definition {
    /// Returns the configuration that an instance has after entering `target` from outside.
    pub fn configuration(&self, target: StateId) -> Configuration {
        let leaf = self.initial_leaf(target);
        match self.tree.parallel_of(leaf) {
            Some(parallel) => self.configuration_with(parallel, &[leaf]),
            None => {
                Configuration { state: leaf, regions: Vec::new(), name: self.shared_state(leaf) }
            }
        }
    }

    /// Returns the configuration of `state`, which is a leaf or a parallel state. Each region is in
    /// the first of `leaves` that it contains, or else in its initial leaf.
    pub fn configuration_with(&self, state: StateId, leaves: &[StateId]) -> Configuration {
        if !self.node(state).is_parallel {
            return self.configuration(state);
        }
        let leaf_of = |region: &StateId| {
            let given = leaves.iter().find(|leaf| self.region(**leaf) == Some(*region));
            self.initial_leaf(*given.unwrap_or(region))
        };
        let regions: Vec<StateId> = self.children(state).iter().map(leaf_of).collect();
        let paths: Vec<&str> = regions.iter().map(|leaf| self.state_name(*leaf)).collect();
        Configuration { state, regions, name: paths.join(LEAF_SEPARATOR).into() }
    }

    /// Returns the configuration in which all `states` are active, with initial states for the
    /// rest. Returns `None` if two of them exclude each other, or if there are none.
    pub fn common_configuration(&self, states: &[StateId]) -> Option<Configuration> {
        let has_descendant =
            |state: StateId| states.iter().any(|it| *it != state && self.is_within(*it, state));
        let innermost: Vec<_> = states.iter().copied().filter(|it| !has_descendant(*it)).collect();
        let outer = self.configuration(*innermost.first()?).state;
        let configuration = self.configuration_with(outer, &innermost);
        states.iter().all(|it| self.is_active(&configuration, *it)).then_some(configuration)
    }

    /// Looks up the states in `paths`, which are separated by commas. Returns `None` if one of them
    /// does not exist.
    pub fn parse_states(&self, paths: &str) -> Option<Vec<StateId>> {
        paths.split(LEAF_SEPARATOR).map(|path| self.state(path)).collect()
    }

    /// Returns the [common configuration](Self::common_configuration) of the states in `paths`. This
    /// reverses [`Configuration::name`].
    pub fn parse_configuration(&self, paths: &str) -> Option<Configuration> {
        self.common_configuration(&self.parse_states(paths)?)
    }

    /// Returns the region that is or contains `state`, if there is one.
    pub fn region(&self, state: StateId) -> Option<StateId> {
        self.node(state).region
    }

    /// Returns whether `state` is one of the leaves of `configuration`, or an ancestor of one.
    pub fn is_active(&self, configuration: &Configuration, state: StateId) -> bool {
        configuration.leaves().iter().any(|leaf| self.is_within(*leaf, state))
    }

    /// Iterates over the active states in the order in which they are exited: the regions from last
    /// to first, and each state before its parent (`exitOrder` in SCXML). The root is left out.
    pub fn active_states(
        &self,
        configuration: &Configuration,
    ) -> impl Iterator<Item = StateId> + Clone {
        let in_regions = configuration.regions.iter().rev().flat_map(|it| self.in_region(*it));
        in_regions.chain(self.ancestors(configuration.state))
    }

    /// Iterates over `state` and its ancestors, up to its region.
    pub(crate) fn in_region(&self, state: StateId) -> impl Iterator<Item = StateId> + Clone {
        self.ancestors(state).take_while(|it| self.region(*it).is_some())
    }

    /// Returns whether a state in a region declares `transition`, and the transition exits that region.
    pub fn leaves_region(&self, transition: &Transition) -> bool {
        let is_in_region =
            |state: Option<StateId>| state.is_some_and(|it| self.region(it).is_some());
        let Transition { source, target, reenter, .. } = *transition;
        is_in_region(source)
            && target.is_some_and(|it| !is_in_region(self.domain(source, it, reenter)))
    }

    /// Returns whether `leaf` is a final state directly below its region.
    pub fn completes_region(&self, leaf: StateId) -> bool {
        let node = self.node(leaf);
        node.is_final && node.region.is_some() && node.parent == node.region
    }

    /// Returns whether `configuration` has regions, and all of them are in a final state
    /// (`isInFinalState` in SCXML).
    pub fn are_regions_done(&self, configuration: &Configuration) -> bool {
        configuration.leaves().iter().all(|leaf| self.completes_region(*leaf))
    }
}
