//! The format of a scenario file.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_api::task::TaskStatus;
use quorate_machine::Remedy;
use quorate_machine::simulation::{Failure, TaskAction};
use serde::Deserialize;
use serde_json::{Map, Value};
use toml::{Spanned, Table};

use crate::time::utc_ms;

/// An error in a scenario file, or an expectation that does not hold.
#[derive(Debug)]
pub(super) struct Fault {
    /// The bytes of the file that it is about.
    pub(super) span: Range<usize>,
    pub(super) message: String,
    pub(super) hint: Option<String>,
}

impl Fault {
    pub(super) fn at<T>(item: &Spanned<T>, message: impl Into<String>) -> Fault {
        Fault { span: item.span(), message: message.into(), hint: None }
    }
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    /// The path of the definition, relative to this file.
    pub(super) definition: Option<String>,
    /// The paths of the machines that it invokes or sends messages to.
    #[serde(default)]
    pub(super) with: Vec<String>,
    pub(super) start: Option<Time>,
    #[serde(default, rename = "scenario")]
    pub(super) scenarios: Vec<Scenario>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct Scenario {
    pub(super) name: Spanned<String>,
    pub(super) start: Option<Time>,
    pub(super) steps: Vec<Spanned<Step>>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Step {
    pub(super) machine: Option<String>,
    pub(super) id: Option<String>,
    pub(super) create: Option<Object>,
    pub(super) start_in: Option<String>,
    pub(super) event: Option<String>,
    pub(super) to: Option<String>,
    pub(super) data: Option<Object>,
    pub(super) actor: Option<String>,
    pub(super) roles: Option<Vec<String>>,
    start: Option<String>,
    complete: Option<String>,
    output: Option<Object>,
    fail: Option<String>,
    code: Option<String>,
    message: Option<String>,
    permanent: Option<bool>,
    retry: Option<String>,
    rerun: Option<bool>,
    resolve: Option<String>,
    discard: Option<String>,
    pub(super) skip: Option<Delay>,
    pub(super) until: Option<Time>,
    #[serde(default)]
    pub(super) expect: Expect,
}

#[derive(Deserialize, Default, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct Expect {
    pub(super) rejected: Option<Spanned<String>>,
    pub(super) ignored: Option<Spanned<bool>>,
    pub(super) deferred: Option<Spanned<bool>>,
    pub(super) exists: Option<Spanned<bool>>,
    pub(super) state: Option<Spanned<String>>,
    pub(super) revision: Option<Spanned<u64>>,
    #[serde(default)]
    pub(super) context: BTreeMap<String, Spanned<Json>>,
    #[serde(rename = "where")]
    pub(super) condition: Option<Spanned<String>>,
    pub(super) timers: Option<Spanned<BTreeMap<String, Spanned<Deadline>>>>,
    pub(super) tasks: Option<Spanned<BTreeMap<String, Statuses>>>,
    pub(super) incidents: Option<Spanned<BTreeMap<String, Codes>>>,
    pub(super) waiting: Option<Spanned<BTreeMap<String, Codes>>>,
    #[serde(default)]
    pub(super) input: BTreeMap<String, Spanned<Json>>,
}

impl Expect {
    pub(super) fn expects_incidents(&self) -> bool {
        self.incidents.as_ref().is_some_and(|incidents| !incidents.get_ref().is_empty())
    }
}

/// The status of each open task of one name. There can be a cancelled one beside its successor.
#[derive(Deserialize, Debug)]
#[serde(untagged, expecting = "expected scheduled, ready, running, failed or cancelling")]
pub(super) enum Statuses {
    One(TaskStatus),
    Several(Vec<TaskStatus>),
}

impl Statuses {
    pub(super) fn as_slice(&self) -> &[TaskStatus] {
        match self {
            Statuses::One(status) => std::slice::from_ref(status),
            Statuses::Several(all) => all,
        }
    }
}

/// The code of each incident of one name, or the reason for each piece of waiting work.
#[derive(Deserialize, Debug)]
#[serde(untagged, expecting = "expected a code, or a list of codes")]
pub(super) enum Codes {
    One(String),
    Several(Vec<String>),
}

impl Codes {
    pub(super) fn as_slice(&self) -> &[String] {
        match self {
            Codes::One(code) => std::slice::from_ref(code),
            Codes::Several(all) => all,
        }
    }
}

/// A time, in milliseconds since the Unix epoch.
#[derive(Deserialize, Copy, Clone, Debug)]
#[serde(try_from = "Json")]
pub(super) struct Time(pub(super) u64);

/// A duration, in milliseconds.
#[derive(Deserialize, Copy, Clone, Debug)]
#[serde(try_from = "String")]
pub(super) struct Delay(pub(super) u64);

/// When a timer is expected to fire.
#[derive(Deserialize, Copy, Clone, Debug)]
#[serde(try_from = "Json")]
pub(super) enum Deadline {
    Any,
    After(Delay),
    At(Time),
}

/// A TOML value as JSON. Dates and times become strings.
#[derive(Deserialize, Debug)]
#[serde(try_from = "toml::Value")]
pub(super) struct Json(pub(super) Value);

#[derive(Deserialize, Debug)]
#[serde(try_from = "Table")]
pub(super) struct Object(pub(super) Map<String, Value>);

impl File {
    pub(super) fn parse(text: &str) -> Result<File, Fault> {
        let file: File = toml::from_str(text).map_err(|error| Fault {
            span: error.span().unwrap_or_default(),
            message: error.message().to_owned(),
            hint: None,
        })?;
        if file.scenarios.is_empty() {
            let hint = Some("add a [[scenario]] with a name and steps".to_owned());
            return Err(Fault { span: 0..0, message: "the file has no scenarios".into(), hint });
        }
        for scenario in &file.scenarios {
            if scenario.steps.is_empty() {
                return Err(Fault::at(&scenario.name, "the scenario has no steps"));
            }
            for step in &scenario.steps {
                step.get_ref().check().map_err(|message| Fault::at(step, message))?;
            }
        }
        Ok(file)
    }
}

impl Step {
    /// Returns the name of the task that the step acts on, and what it does.
    pub(super) fn task_action(&self) -> Option<(&str, TaskAction)> {
        if let Some(task) = &self.complete {
            let output = self.output.as_ref().map(|output| output.0.clone());
            Some((task, TaskAction::Complete(output)))
        } else if let Some(task) = &self.fail {
            let failure = Failure {
                code: self.code.clone(),
                message: self.message.clone(),
                permanent: self.permanent.unwrap_or(false),
            };
            Some((task, TaskAction::Fail(failure)))
        } else {
            Some((self.start.as_ref()?, TaskAction::Start))
        }
    }

    /// Returns the name of the work whose incident the step repairs, and what it does.
    pub(super) fn remedy(&self) -> Option<(&str, Remedy)> {
        if let Some(name) = &self.retry {
            Some((name, Remedy::Retry { rerun: self.rerun.unwrap_or(false) }))
        } else if let Some(name) = &self.resolve {
            let output = self.output.as_ref().map(|output| Value::Object(output.0.clone()));
            Some((name, Remedy::Resolve(output.into())))
        } else {
            Some((self.discard.as_ref()?, Remedy::Discard))
        }
    }

    fn check(&self) -> Result<(), &'static str> {
        let creates = self.create.is_some();
        let proposes = self.event.is_some() || self.to.is_some();
        let has_error = self.code.is_some() || self.message.is_some() || self.permanent.is_some();
        let actions = [
            creates,
            self.event.is_some(),
            self.to.is_some(),
            self.start.is_some(),
            self.complete.is_some(),
            self.fail.is_some(),
            self.retry.is_some(),
            self.resolve.is_some(),
            self.discard.is_some(),
            self.skip.is_some(),
            self.until.is_some(),
        ];
        if actions.into_iter().filter(|is_set| *is_set).count() > 1 {
            Err(
                "a step can have only one of `create`, `event`, `to`, `start`, `complete`, `fail`, `retry`, `resolve`, `discard`, `skip` and `until`",
            )
        } else if self.start_in.is_some() && !creates {
            Err("`startIn` requires `create`")
        } else if (self.data.is_some() || self.roles.is_some()) && !proposes {
            Err("`data` and `roles` require `event` or `to`")
        } else if self.actor.is_some() && !proposes && !creates {
            Err("`actor` requires `create`, `event` or `to`")
        } else if self.output.is_some() && self.complete.is_none() && self.resolve.is_none() {
            Err("`output` requires `complete` or `resolve`")
        } else if self.rerun.is_some() && self.retry.is_none() {
            Err("`rerun` requires `retry`")
        } else if has_error && self.fail.is_none() {
            Err("`code`, `message` and `permanent` require `fail`")
        } else if !self.expect.input.is_empty() && self.task_action().is_none() {
            Err("`expect.input` requires `start`, `complete` or `fail`")
        } else {
            Ok(())
        }
    }
}

impl TryFrom<toml::Value> for Json {
    type Error = &'static str;

    fn try_from(value: toml::Value) -> Result<Json, &'static str> {
        Ok(Json(match value {
            toml::Value::String(text) => text.into(),
            toml::Value::Integer(number) => number.into(),
            toml::Value::Float(number) if number.is_finite() => number.into(),
            toml::Value::Float(_) => return Err("a number must be finite"),
            toml::Value::Boolean(value) => value.into(),
            toml::Value::Datetime(time) => time.to_string().into(),
            toml::Value::Array(items) => {
                let items = items.into_iter().map(|item| Json::try_from(item).map(|json| json.0));
                items.collect::<Result<_, _>>()?
            }
            toml::Value::Table(table) => Object::try_from(table)?.0.into(),
        }))
    }
}

impl TryFrom<Table> for Object {
    type Error = &'static str;

    fn try_from(table: Table) -> Result<Object, &'static str> {
        let members = table.into_iter().map(|(key, value)| Ok((key, Json::try_from(value)?.0)));
        members.collect::<Result<_, _>>().map(Object)
    }
}

impl TryFrom<Json> for Time {
    type Error = String;

    fn try_from(Json(value): Json) -> Result<Time, String> {
        utc_ms(value.as_str().unwrap_or(&value.to_string())).map(Time)
    }
}

impl TryFrom<String> for Delay {
    type Error = String;

    fn try_from(text: String) -> Result<Delay, String> {
        // humantime also has months and years, whose fixed lengths would mislead in a test.
        let is_exact = text
            .split(|c: char| !c.is_alphabetic())
            .all(|unit| ["", "ms", "s", "m", "h", "d"].contains(&unit));
        let duration = humantime::parse_duration(&text).ok().filter(|_| is_exact);
        let delay = duration.and_then(|duration| u64::try_from(duration.as_millis()).ok());
        delay.map(Delay).ok_or_else(|| format!("`{text}` is not a duration such as 30m or 14d"))
    }
}

impl TryFrom<Json> for Deadline {
    type Error = &'static str;

    fn try_from(json: Json) -> Result<Deadline, &'static str> {
        if json.0 == true {
            return Ok(Deadline::Any);
        }
        let delay = json.0.as_str().and_then(|text| Delay::try_from(text.to_owned()).ok());
        (delay.map(Deadline::After).or_else(|| Time::try_from(json).ok().map(Deadline::At)))
            .ok_or("expected a time, a duration from now, or true")
    }
}
