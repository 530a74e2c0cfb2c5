//! Reads the timers of a state: `after`, `timeout` with `onTimeout`, and `retain`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::check::draft::{DraftState, DraftTimer, DraftTransition};
use crate::check::read::chart::transitions::Trigger;
use crate::check::read::data::expressions::Environment;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::{SCHEDULE_KEYS, TimerTable, check_keys};
use crate::expr::{Data, Expression, Type};
use crate::foundation::duration::duration_ms;
use crate::foundation::limits::{MAX_RUNNING_TIMERS, MAX_TIMEOUT_MS};
use crate::foundation::names::check_name;
use crate::foundation::quote::quoted;
use crate::model::chart::{Repeat, Schedule, Setting, StateId, TIMER_FIELDS, TimerKind};
use crate::model::cron::Cron;
use crate::syntax::diagnostic::Span;
use crate::syntax::members::{find, object, sorted, string};
use crate::syntax::tree::{Item, Member, Value};
use crate::syntax::wording::join;

impl Reader<'_, '_> {
    /// Reads the key `after`, and sorts its timers by key.
    pub(crate) fn after(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        let Some(found) = find(members, "after") else { return };
        let path = join(path, "after");
        for member in sorted(object(&found.item, &path, self.report).unwrap_or_default()) {
            let path = join(&path, &member.key);
            let timer = if member.key.starts_with(|c: char| c.is_ascii_digit()) {
                self.fixed_timer(member, &path, draft.id)
            } else {
                self.named_timer(member, &path, draft.id)
            };
            draft.timers.extend(timer);
        }
        draft.timers.sort_by(|a, b| a.name.cmp(&b.name));
    }

    /// Reads the transitions of a timer.
    fn timed(
        &mut self,
        member: &Member,
        path: &str,
        source: Option<StateId>,
    ) -> Vec<DraftTransition> {
        let hint = "the event of a timer has only `event.scheduled`, the time at which it was due";
        let env = Environment::new(self.context).with_event(&*TIMER_FIELDS).with_event_hint(hint);
        self.transitions(member, path, source, env, Trigger::Internal)
    }

    /// Reads a timer whose key is a duration, or a number of milliseconds as in XState.
    fn fixed_timer(
        &mut self,
        member: &Member,
        path: &str,
        state: Option<StateId>,
    ) -> Option<DraftTimer> {
        let transitions = self.timed(member, path, state);
        let delay_ms = member.key.parse().ok().or_else(|| duration_ms(&member.key));
        let Some(delay_ms) = delay_ms.filter(|_| check_name(&member.key).is_ok()) else {
            let hint = "use a number and a unit, such as \"15m\", or a number of milliseconds";
            self.report.error(member.key_span, path, "invalid duration", Some(hint.to_owned()));
            return None;
        };
        let schedule = self.fixed(Some(delay_ms), TimerKind::After, member.key_span, path)?;
        let kind = TimerKind::After;
        let name = member.key.clone();
        Some(DraftTimer { kind, name, schedule, written: Vec::new(), transitions })
    }

    /// Reads a table with a schedule, and with `transitions` or the keys of one transition.
    fn named_timer(
        &mut self,
        member: &Member,
        path: &str,
        state: Option<StateId>,
    ) -> Option<DraftTimer> {
        let Member { key: name, key_span, item } = member;
        if let Err(error) = check_name(name) {
            self.report.error(*key_span, path, error.to_string(), None);
        } else if name == "timeout" || name == "retain" {
            let hint = Some("choose another name for this timer".to_owned());
            self.report.error(*key_span, path, format!("`{name}` is a reserved name"), hint);
        }
        let members = item.value.members().unwrap_or_default();
        let is_schedule = |it: &Member| SCHEDULE_KEYS.contains(&it.key.as_str());
        let (written, rest): (Vec<_>, Vec<_>) =
            members.iter().cloned().partition(|it| is_schedule(it) || it.key == "zone");
        let schedules: Vec<_> = written.iter().filter(|it| is_schedule(it)).collect();
        let [when] = schedules[..] else {
            let message =
                format!("timer {} requires one of `at`, `delay`, `every` and `cron`", quoted(name));
            let hint = "for example, `{ delay = \"15m\", target = \"Late\" }`; or use a duration as the key";
            self.report.error(*key_span, path, message, Some(hint.to_owned()));
            return None;
        };
        let transitions = if let Some(listed) = find(&rest, "transitions") {
            check_keys(members, path, &TimerTable::KEYS, self.report);
            self.timed(listed, &join(path, "transitions"), state)
        } else {
            let item = Item { value: Value::Object(rest), span: item.span };
            self.timed(&Member { key: name.clone(), key_span: *key_span, item }, path, state)
        };
        let schedule = self.schedule(when, find(&written, "zone"), path)?;
        Some(DraftTimer {
            kind: TimerKind::After,
            name: name.clone(),
            schedule,
            written,
            transitions,
        })
    }

    /// Reads `when`, which is one of the [`SCHEDULE_KEYS`] of the timer at `path`.
    fn schedule(&mut self, when: &Member, zone: Option<&Member>, path: &str) -> Option<Schedule> {
        let zone_path = join(path, "zone");
        if let Some(zone) = zone.filter(|_| when.key != "cron") {
            let hint = Some("for a local time of day, write `cron = \"0 9 * * *\"`".to_owned());
            self.report.error(zone.key_span, &zone_path, "`zone` requires `cron`", hint);
        }
        let item = &when.item;
        let path = &join(path, &when.key);
        match when.key.as_str() {
            "at" => {
                let env = Environment::new(self.context);
                self.expression(item, path, &[Type::Timestamp, Type::Int], env).map(Schedule::At)
            }
            "delay" => self.delay_or_number(item, path),
            "every" => Some(Schedule::Repeat(Repeat::Every(self.period(item, path)?))),
            _ => {
                let cron = self.cron(item, path);
                let zone = zone.and_then(|zone| self.zone(&zone.item, &zone_path));
                Some(Schedule::Repeat(Repeat::Cron { cron: cron?, zone }))
            }
        }
    }

    fn delay_or_number(&mut self, item: &Item, path: &str) -> Option<Schedule> {
        if let Value::Int(delay_ms) = item.value {
            self.fixed(u64::try_from(delay_ms).ok(), TimerKind::After, item.span, path)
        } else {
            self.delay(item, TimerKind::After, path)
        }
    }

    fn period(&mut self, item: &Item, path: &str) -> Option<Setting> {
        match self.delay_or_number(item, path)? {
            Schedule::Fixed(ms @ 1..) => Some(Setting::Literal(Data::Int(ms.cast_signed()))),
            Schedule::Delay(expression) => Some(self.computed(expression, item, path)),
            Schedule::Fixed(0) | Schedule::At(_) | Schedule::Repeat(_) => {
                let hint = Some("for example, \"1h\"".to_owned());
                self.report.error(item.span, path, "a period must be at least 1 millisecond", hint);
                None
            }
        }
    }

    /// Reads a schedule, which starts with a digit, `*` or `@`, or else an expression.
    fn cron(&mut self, item: &Item, path: &str) -> Option<Setting> {
        let text = string(item, path, self.report)?;
        if !text.trim_ascii().starts_with(|c: char| c.is_ascii_digit() || c == '*' || c == '@') {
            return self.computed_string(item, path);
        }
        if let Err(error) = text.parse::<Cron>() {
            let hint = "the fields are minute (0-59), hour (0-23), day (1-31), month (1-12) and weekday (0-7), as in \"0 9 * * MON-FRI\"";
            self.report.error(item.span, path, error.to_string(), Some(hint.to_owned()));
        }
        Some(Setting::Literal(Data::String(text.into())))
    }

    /// Reads the name of a zone, or else an expression. Whether the zone exists is left to the
    /// lints, because `apply` runs this code too, and binaries know different zones.
    fn zone(&mut self, item: &Item, path: &str) -> Option<Setting> {
        let text = string(item, path, self.report)?;
        if text.chars().all(|c| c.is_ascii_alphanumeric() || "/_+-: ".contains(c)) {
            return Some(Setting::Literal(Data::String(text.into())));
        }
        self.computed_string(item, path)
    }

    fn computed_string(&mut self, item: &Item, path: &str) -> Option<Setting> {
        let env = Environment::new(self.context);
        let expression = self.expression(item, path, &[Type::String], env)?;
        Some(self.computed(expression, item, path))
    }

    /// A repeating timer follows its schedule at each transition, but a stream also grows without one.
    fn computed(&mut self, expression: Arc<Expression>, item: &Item, path: &str) -> Setting {
        if expression.reads_streams() {
            let message = "the schedule of a repeating timer cannot read a stream";
            let hint = "assign the length to a context field, and read that".to_owned();
            self.report.error(item.span, path, message, Some(hint));
        }
        Setting::Computed(expression)
    }

    /// Reads the key `retain`: how long an instance stays in a final state before it is deleted.
    pub(crate) fn retain(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        let Some(found) = find(members, "retain") else { return };
        let path = join(path, "retain");
        if !draft.is_final {
            let hint = Some("add `type = \"final\"` if this state is final".to_owned());
            self.report.error(found.key_span, &path, "`retain` applies only to final states", hint);
            return;
        }
        if self.tree.node(draft.id).parent.is_some() {
            let message = "`retain` applies only to final states at the top level";
            let hint = Some("a nested final state does not end the instance".to_owned());
            self.report.error(found.key_span, &path, message, hint);
            return;
        }
        let Some(text) = string(&found.item, &path, self.report) else { return };
        let Some(limit_ms) = duration_ms(text).filter(|it| (1..=MAX_TIMEOUT_MS).contains(it))
        else {
            let message = "`retain` must be a duration between 1 millisecond and 100 years";
            let hint = Some("for example, \"90d\"".to_owned());
            self.report.error(found.item.span, &path, message, hint);
            return;
        };
        draft.timers.push(DraftTimer {
            kind: TimerKind::Retain,
            name: "retain".to_owned(),
            schedule: Schedule::Fixed(limit_ms),
            written: vec![found.clone()],
            transitions: Vec::new(),
        });
    }

    /// Reads the keys `timeout` and `onTimeout` of a state. They must appear together.
    pub(crate) fn timeout(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        let (timeout, then) = (find(members, "timeout"), find(members, "onTimeout"));
        let (Some(timeout), Some(then)) = (timeout, then) else {
            if let Some(alone) = timeout.or(then) {
                let other = if alone.key == "timeout" { "onTimeout" } else { "timeout" };
                let message = format!("`{}` requires `{other}`", alone.key);
                let hint = Some(format!("add `{other}` to this state"));
                self.report.error(alone.key_span, &join(path, &alone.key), message, hint);
            }
            return;
        };
        let (timeout_path, then_path) = (join(path, "timeout"), join(path, "onTimeout"));
        if draft.is_final {
            let message = "a final state cannot have a timeout";
            let hint = Some("remove it, or remove `type` if the state is not final".to_owned());
            self.report.error(timeout.key_span, &timeout_path, message, hint);
            return;
        }
        let transitions = self.timed(then, &then_path, draft.id);
        if transitions.last().is_some_and(|last| last.transition.guard.is_some()) {
            let message = "the last `onTimeout` transition cannot have a guard";
            let hint = "add a fallback without a guard; a timeout must always cause a transition";
            self.report.error(then.key_span, &then_path, message, Some(hint.to_owned()));
        }
        if transitions.iter().any(|it: &DraftTransition| it.transition.target.is_none()) {
            let message = "an `onTimeout` transition requires a `target`";
            let hint = Some("use `after` for a timer that stays in its state".to_owned());
            self.report.error(then.key_span, &then_path, message, hint);
        }
        let kind = TimerKind::Timeout;
        let written = vec![timeout.clone()];
        if let Some(schedule) = self.delay(&timeout.item, kind, &timeout_path) {
            let name = "timeout".to_owned();
            draft.timers.push(DraftTimer { kind, name, schedule, written, transitions });
        }
    }

    /// Reads a duration, or an expression that yields one.
    fn delay(&mut self, item: &Item, kind: TimerKind, path: &str) -> Option<Schedule> {
        let text = string(item, path, self.report)?;
        if duration_ms(text.strip_prefix('-').unwrap_or(text)).is_some() {
            return self.fixed(duration_ms(text), kind, item.span, path);
        }
        // Texts like `15` or `15 min` are mistyped durations. Do not parse them as expressions:
        // `15` would silently mean 15 ms.
        if text.starts_with(|c: char| c.is_ascii_digit())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || c == ' ' || c == '.')
        {
            let hint = Some("use a number and a unit, such as \"15m\" or \"1h30m\"".to_owned());
            self.report.error(item.span, path, "invalid duration", hint);
            return None;
        }
        let env = Environment::new(self.context);
        self.expression(item, path, &[Type::Int, Type::Duration], env).map(Schedule::Delay)
    }

    /// Checks the range of a constant duration. `delay_ms` is `None` if the duration is negative.
    fn fixed(
        &mut self,
        delay_ms: Option<u64>,
        kind: TimerKind,
        span: Span,
        path: &str,
    ) -> Option<Schedule> {
        let (min_ms, message) = match kind {
            TimerKind::After => (0, "a delay must be between 0 and 100 years"),
            TimerKind::Timeout | TimerKind::Retain => {
                (1, "a timeout must be between 1 millisecond and 100 years")
            }
        };
        let delay_ms = delay_ms.filter(|delay_ms| (min_ms..=MAX_TIMEOUT_MS).contains(delay_ms));
        if delay_ms.is_none() {
            self.report.error(span, path, message, None);
        }
        delay_ms.map(Schedule::Fixed)
    }

    /// Checks the number of timers that run concurrently.
    pub(crate) fn check_timers(&mut self, root: &DraftState, states: &[DraftState]) {
        let tree = self.tree;
        let draft = |id: StateId| &states[usize::from(id.0)];
        let with_ancestors =
            |id| tree.ancestors(id).map(|id| draft(id).timers.len()).sum::<usize>();
        // The most timers that can run in each region, without those of the states around it.
        let mut most = BTreeMap::<StateId, usize>::new();
        for (id, region) in tree.ids().filter_map(|id| Some((id, tree.get(id).region?))) {
            let inside = with_ancestors(id) - tree.get(region).parent.map_or(0, with_ancestors);
            most.entry(region).and_modify(|it| *it = inside.max(*it)).or_insert(inside);
        }
        for state in std::iter::once(root).chain(states) {
            let regions = state.id.into_iter().flat_map(|id| tree.other_regions(id));
            let in_regions: usize = regions.filter_map(|region| most.get(&region)).sum();
            let running = root.timers.len() + state.id.map_or(0, with_ancestors) + in_regions;
            if running > MAX_RUNNING_TIMERS && !state.is_final && !state.timers.is_empty() {
                let message = format!(
                    "too many timers can run together: {running} (limit {MAX_RUNNING_TIMERS})"
                );
                self.report.error(state.key_span, &state.key_path, message, None);
            }
        }
    }
}
