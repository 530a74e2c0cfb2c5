//! One instance of the nested machine. Its transitions are spelled out by hand, so that the model
//! shares nothing with the interpreter. Paths here say `Running` also where a version says `Active`.

use std::collections::BTreeMap;

use super::workload::running;

#[derive(Clone, Debug, Default)]
pub(super) struct Video {
    pub(super) version: u64,
    pub(super) leaf: &'static str,
    pub(super) revision: u64,
    pub(super) owner: u64,
    pub(super) size: u64,
    pub(super) due_ms: u64,
    pub(super) tries: u64,
    pub(super) trail: u64,
    pub(super) since_ms: u64,
    /// Orders the videos by when they entered their leaves. `None`: just now.
    pub(super) entered: Option<u64>,
    /// The start and the deadline of each running timer, by its state and its name. So parents
    /// come first.
    pub(super) timers: BTreeMap<TimerKey, (u64, u64)>,
    /// The state within which the lease lasts.
    pub(super) leased: Option<&'static str>,
}

/// The state that a transition stays inside, the leaf that it enters, and its assignment's digit.
pub(super) type Step = (&'static str, Option<&'static str>, Option<u64>);

type TimerKey = (&'static str, &'static str);

/// A path and its ancestors, outermost first.
pub(super) fn lineage(path: &str) -> Vec<&str> {
    path.match_indices('.').map(|(end, _)| &path[..end]).chain([path]).collect()
}

impl Video {
    pub(super) fn is_odd(&self) -> bool {
        self.version % 2 == 1
    }

    pub(super) fn is_in(&self, state: &str) -> bool {
        lineage(self.leaf).contains(&state)
    }

    /// Spells a path as this version does.
    pub(super) fn spell(&self, path: &str) -> String {
        path.replace("Running", running(self.version))
    }

    pub(super) fn initial_leaf(&self, state: &str) -> &'static str {
        match (state, self.is_odd()) {
            ("Queued", true) => "Queued.New",
            ("Queued", false) => "Queued",
            ("Running.Encode", true) => "Running.Encode",
            ("Running.Encode", false) => "Running.Encode.Pick",
            _ => "Running.Check",
        }
    }

    /// The transitions for an event whose guards are true, in the order in which they are tried.
    pub(super) fn steps(&self, event: &str) -> Vec<Step> {
        let to_encode = ("Running", Some(self.initial_leaf("Running.Encode")), None);
        match (event, self.leaf) {
            ("start", _) if self.is_in("Queued") => vec![("", Some("Running.Check"), Some(9))],
            ("cancel", _) if self.is_in("Queued") => vec![("", Some("Done"), None)],
            _ if !self.is_in("Running") => Vec::new(),
            ("next", "Running.Fetch") => vec![to_encode],
            ("next", "Running.Encode.Slow") => {
                let to_ready = ("Running", Some("Running.Ready"), None);
                vec![("Running.Encode", Some("Running.Encode.Fast"), None), to_ready]
            }
            ("next", _) if self.is_in("Running.Encode") => {
                vec![("Running", Some("Running.Ready"), None)]
            }
            ("log" | "log.slow disk", "Running.Fetch") if self.size == 2 => {
                vec![to_encode, ("", None, Some(7))]
            }
            ("log" | "log.slow disk", _) => vec![("", None, Some(7))],
            ("renew", _) => vec![("", Some("Running.Check"), None)],
            ("rewind", _) => vec![("Running", Some("Running.Fetch"), None)],
            ("retry", _) => vec![("", Some(self.initial_leaf("Queued")), None)],
            _ => Vec::new(),
        }
    }

    /// The transition of a timer, unless its guard is false.
    pub(super) fn timer_step(&self, name: &str) -> Option<Step> {
        match name {
            "overdue" if self.is_odd() => Some(("Queued", Some("Queued.Late"), None)),
            "overdue" => Some(("", None, Some(8))),
            "400ms" => (self.size > 0).then_some(("", None, Some(6))),
            "timeout" if self.tries >= 3 => Some(("", Some("Done"), None)),
            "timeout" if self.is_odd() => Some(("", Some("Queued.Late"), None)),
            "timeout" => Some(("", Some("Queued"), None)),
            _ => Some(("Running", Some(self.initial_leaf("Running.Encode")), None)),
        }
    }

    /// The timers of a state, with their deadlines if they start at `start_ms`.
    fn declared(&self, state: &str, start_ms: u64) -> Vec<(&'static str, u64)> {
        match (state, self.is_odd()) {
            ("Queued.New", true) | ("Queued", false) => vec![("overdue", self.due_ms)],
            ("Running", true) => vec![("400ms", start_ms + 400), ("timeout", start_ms + 900)],
            ("Running", false) => vec![("400ms", start_ms + 400), ("timeout", start_ms + 700)],
            ("Running.Fetch", true) => vec![("300ms", start_ms + 300)],
            ("Running.Fetch", false) => vec![("200ms", start_ms + 200)],
            ("Done", true) => vec![("retain", start_ms + 600)],
            ("Done", false) => vec![("retain", start_ms + 400)],
            _ => Vec::new(),
        }
    }

    fn start_timers(&mut self, state: &'static str, now_ms: u64) {
        for (name, at_ms) in self.declared(state, now_ms) {
            self.timers.insert((state, name), (now_ms, at_ms));
        }
    }

    /// The timer that fires next, with its start and its deadline.
    pub(super) fn next_timer(&self) -> Option<(TimerKey, (u64, u64))> {
        self.timers.iter().map(|(key, times)| (*key, *times)).min_by_key(|(_, (_, at_ms))| *at_ms)
    }

    fn mark(&mut self, digit: Option<u64>) {
        self.trail = digit.map_or(self.trail, |digit| (self.trail * 10 + digit) % 1_000_003);
    }

    /// Takes one transition.
    pub(super) fn go(&mut self, (inside, leaf, digit): Step, now_ms: u64) {
        let Some(leaf) = leaf else { return self.mark(digit) };
        let below = |path| lineage(path).into_iter().filter(|it: &&str| it.len() > inside.len());
        for state in below(self.leaf).rev() {
            self.timers.retain(|(owner, _), _| *owner != state);
            self.mark(match state {
                "Running" => Some(4),
                "Running.Fetch" => Some(5),
                _ => None,
            });
        }
        self.mark(digit);
        (self.leaf, self.since_ms, self.entered) = (leaf, now_ms, None);
        self.leased = self.leased.filter(|state| self.is_in(state));
        for state in below(leaf) {
            self.mark(match state {
                "Running" => Some(1),
                "Running.Fetch" => Some(2),
                "Running.Encode" => Some(3),
                _ => None,
            });
            self.start_timers(state, now_ms);
        }
    }

    /// Takes the `always` and `onDone` transitions.
    pub(super) fn settle(&mut self, now_ms: u64) {
        let (inside, leaf) = match (self.leaf, self.size) {
            ("Running.Check", 0) => ("Running", self.initial_leaf("Running.Encode")),
            ("Running.Check", _) => ("Running", "Running.Fetch"),
            ("Running.Encode.Pick", 0) => ("Running.Encode", "Running.Encode.Fast"),
            ("Running.Encode.Pick", _) => ("Running.Encode", "Running.Encode.Slow"),
            ("Running.Ready", _) => ("", "Done"),
            _ => return,
        };
        self.go((inside, Some(leaf), None), now_ms);
        self.settle(now_ms);
    }

    /// Moves to the next version.
    pub(super) fn migrate(&mut self, now_ms: u64) {
        let old = self.clone();
        self.version += 1;
        if let Some(state) = ["Queued", "Running.Encode"].into_iter().find(|it| old.is_in(it)) {
            self.leaf = self.initial_leaf(state);
        }
        self.leased = self.leased.map(|state| if self.is_in(state) { state } else { self.leaf });
        self.timers.clear();
        match old.leaf {
            // This state had no such timer.
            "Queued.Late" => self.start_timers("Queued", now_ms),
            // The key of its timer changes.
            "Running.Fetch" => self.start_timers("Running.Fetch", now_ms),
            _ => {}
        }
        for ((state, name), (start_ms, at_ms)) in old.timers {
            if name == "overdue" {
                self.timers.insert((self.leaf, name), (start_ms, at_ms));
            } else if let Some((_, at_ms)) =
                self.declared(state, start_ms).into_iter().find(|(other, _)| *other == name)
            {
                self.timers.insert((state, name), (start_ms, at_ms.max(now_ms)));
            }
        }
    }
}
