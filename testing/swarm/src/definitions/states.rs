//! Draws the tree of states, with their transitions and timers.

use serde_json::{Value, json};

use super::saga::compensates;
use super::{Author, EVENTS, ROLE};
use crate::pick;
use crate::setup::{Feature, Scale};

/// Splits a path into that of its parent, which is empty at the top level, and its last name.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('.').unwrap_or(("", path))
}

/// The number of names in a path, which is 0 at the top level.
pub(super) fn depth(path: &str) -> usize {
    path.split_terminator('.').count()
}

fn is_final(path: &str) -> bool {
    matches!(split(path).1, "Done" | "Failed")
}

impl Author<'_> {
    /// Draws the paths of the states. The initial child of each is named `A`.
    pub(super) fn outline(&mut self) {
        self.paths = ["A", "B", "Done", "Failed"].map(String::from).into();
        if self.rng.chance(500) {
            self.paths.push("C".to_owned());
        }
        if self.has(Feature::Nesting) {
            self.nest();
        }
        self.saga = None;
        if self.has(Feature::Compensation) && self.rng.chance(850) {
            self.outline_saga();
        }
    }

    fn nest(&mut self) {
        let depth = if self.scale == Scale::Large { 14 } else { self.rng.between(1, 2) };
        let mut parent = pick(self.rng, &["A", "B"]).to_owned();
        for _ in 0..depth {
            if self.rng.chance(600 / depth) {
                self.paths.push(format!("{parent}.{}", pick(self.rng, &["B", "Done"])));
            }
            parent += ".A";
            self.paths.push(parent.clone());
        }
    }

    fn state(&mut self, path: &str) -> Value {
        if is_final(path) {
            return self.final_state(path);
        }
        let mut state = self.active_state(path);
        if compensates(path) {
            state["compensate"] = json!(true);
            state["onDone"] = self.after_compensation(path);
        } else {
            state["invoke"] = self.maybe(750, |it| it.invoke(path));
        }
        let has_final_child = !state["states"]["Done"].is_null();
        if has_final_child || (!state["invoke"].is_null() && state["states"].is_null()) {
            state["onDone"] = self.maybe(800, |it| it.transitions(None));
        }
        state["limit"] = self.with(Feature::StateLimits, 200, |it| {
            let per = it.maybe(500, |it| it.one_of(&["ctx.n", "ctx.text"]));
            json!({ "max": it.rng.between(1, 3), "per": per })
        });
        // The feed does not say which of two nested timeouts has fired.
        let may_time_out = !self.has_journal || depth(path) == 1;
        if self.has(Feature::Timers) && may_time_out && self.rng.chance(200) {
            state["timeout"] = self.delay();
            state["onTimeout"] =
                json!({ "target": self.target(), "assign": self.assignments(300) });
            // A timeout whose assignments fail still sends and appends, which no journal then has.
            if !self.has_journal {
                state["onTimeout"]["send"] = self.send();
                state["onTimeout"]["append"] = self.append();
            }
        }
        state
    }

    /// Draws the keys that the top level shares with the states that are not final.
    pub(super) fn active_state(&mut self, path: &str) -> Value {
        let children: Vec<String> =
            self.paths.iter().filter(|it| split(it).0 == path).cloned().collect();
        let states: Option<Value> = (!children.is_empty())
            .then(|| children.iter().map(|it| (split(it).1, self.state(it))).collect());
        // The handlers of a parent apply in many leaves, so it needs fewer. With many, a
        // compensation would rarely finish.
        let per_mille = if children.is_empty() && !compensates(path) { 600 } else { 200 };
        json!({
            "description": self.description(),
            "meta": self.meta(),
            "tags": self.with(Feature::Annotations, 100, |_| json!(["busy"])),
            "initial": states.is_some().then_some("A"),
            "states": states,
            "entry": self.state_actions(),
            "exit": self.state_actions(),
            "on": self.handlers(path, per_mille),
            "after": self.with(Feature::Timers, per_mille / 2, |it| it.timer(depth(path))),
            "always": self.with(Feature::EventlessTransitions, per_mille / 4, |it| {
                json!({
                    "target": it.target(),
                    "guard": it.guard(),
                    "assign": it.assignments(700),
                    "append": it.append(),
                    "send": it.send(),
                })
            }),
        })
    }

    /// Draws an `entry` or an `exit`.
    fn state_actions(&mut self) -> Value {
        let mut actions = self.assignments(200);
        for (key, value) in
            [("append", self.maybe(400, Self::append)), ("send", self.maybe(200, Self::send))]
        {
            if !value.is_null() {
                match actions.as_array_mut().and_then(|tables| tables.last_mut()) {
                    Some(last) => last[key] = value,
                    None => actions[key] = value,
                }
            }
        }
        actions
    }

    fn final_state(&mut self, path: &str) -> Value {
        let mut state = json!({ "type": "final", "entry": self.state_actions() });
        match path {
            "Done" => state["output"] = self.maybe(700, Self::shared_values),
            "Failed" => {
                state["error"] = self.one_of(&[
                    json!("declined"),
                    json!({ "code": "broken", "message": "ctx.text" }),
                ])
            }
            _ => return state,
        }
        state["retain"] = self.with(Feature::Retention, 700, |it| it.one_of(&["1ms", "2s"]));
        state
    }

    fn handlers(&mut self, path: &str, per_mille: u64) -> Value {
        let mut on = json!({});
        for event in EVENTS {
            on[event] = self.maybe(per_mille, |it| it.handler(event));
        }
        for wildcard in ["log.*", "*"] {
            on[wildcard] = self.maybe(per_mille / 8, |it| it.handler(wildcard));
        }
        on["send.rejected"] = self
            .with(Feature::Messages, per_mille / 3, |it| it.transitions(Some("size(event.id)")));
        if path.is_empty() {
            if self.has(Feature::Messages) && self.rng.chance(100) {
                on["send.rejected"] = json!("ignore");
            }
            // A declared payload needs a handler.
            on["set"] = self.transition(Some("event.n"));
            on["set"]["from"] = self.maybe(500, |it| it.one_of(&[json!("B"), json!(["A", "B"])]));
        }
        on
    }

    fn handler(&mut self, event: &str) -> Value {
        if self.has(Feature::Deferral) && self.rng.chance(300) {
            return json!("defer");
        }
        if self.rng.chance(50) {
            return json!("ignore");
        }
        let mut transitions = self.transitions((event == "set").then_some("event.n"));
        if transitions.is_object() {
            transitions["roles"] = self.with(Feature::Roles, 200, |_| json!([ROLE]));
            if transitions["guard"].is_string() && self.rng.chance(400) {
                return json!([transitions, "ignore"]);
            }
        }
        transitions
    }

    /// Draws transitions in any notation. `event_number` is an expression for an integer in their
    /// event, if that has one.
    pub(super) fn transitions(&mut self, event_number: Option<&str>) -> Value {
        if self.has(Feature::Guards) && self.rng.chance(150) {
            let mut first = self.transition(event_number);
            first["guard"] = self.guard();
            return json!([first, self.target()]);
        }
        if self.rng.chance(300) { self.target() } else { self.transition(event_number) }
    }

    pub(super) fn transition(&mut self, event_number: Option<&str>) -> Value {
        let mut transition = json!({
            "description": self.description(),
            "meta": self.meta(),
            "guard": self.with(Feature::Guards, 200, Self::guard),
            "assign": self.assignments(400),
            "append": self.append(),
            "send": self.send(),
        });
        if let Some(number) = event_number.filter(|_| self.rng.chance(500)) {
            transition["assign"] = json!({ "n": number });
        }
        if self.rng.chance(700) || transition["assign"].is_null() {
            transition["target"] = self.target();
            transition["reenter"] = self.maybe(400, |_| json!(true));
        }
        transition
    }

    /// Prefers states that are not final, so that instances live long enough to meet other features.
    fn target(&mut self) -> Value {
        let path = if self.rng.chance(500) {
            pick(self.rng, &["A", "B"]).to_owned()
        } else {
            pick(self.rng, &self.paths)
        };
        json!(format!("#{path}"))
    }

    /// The feed gives only the name of a timer, so those of nested states have different names.
    fn timer(&mut self, depth: usize) -> Value {
        if self.rng.chance(200) {
            return json!({ format!("{}ms", 1_500 + depth): self.transitions(None) });
        }
        let mut timer = if self.rng.chance(300) {
            json!({ "transitions": self.transitions(None) })
        } else {
            let mut transition = self.transition(None);
            if self.has(Feature::Assignments) && self.rng.chance(200) {
                transition["assign"] = json!({ "due": "event.scheduled + duration('5s')" });
            }
            transition
        };
        match self.rng.below(5) {
            0 => timer["at"] = json!("ctx.due"),
            1 => timer["every"] = self.one_of(&["3s", "ctx.n * 2000"]),
            2 => {
                timer["cron"] = json!("* * * * *");
                timer["zone"] = self.maybe(600, |it| it.one_of(&["Europe/Berlin", "ctx.peer"]));
            }
            _ => timer["delay"] = self.delay(),
        }
        json!({ format!("reminder{depth}"): timer })
    }

    fn delay(&mut self) -> Value {
        let computed = format!("{} * 1000", self.number());
        self.one_of(&["500ms", "4s", &computed])
    }
}
