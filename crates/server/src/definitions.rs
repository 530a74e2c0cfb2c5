//! The routes for machines: apply a definition, list the machines, show a definition.

use axum_core::response::Response;
use hyper::http::HeaderValue;
use hyper::http::header::CONTENT_TYPE;
use quorate::Proposed;
use quorate_api::access::Role;
use quorate_api::definition::{DefinitionApplied, MachineDefinition, MachineList};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::take::{DeletedMachine, Deletion};
use quorate_machine::{
    BUILT_IN, Checked, Command, DefineOutcome, Defined, Definition, Format, Registry, Reply,
};

use crate::app::App;
use crate::call::{Call, write_cursor};
use crate::problem::{Failure, json};
use crate::translate;

/// `PUT /v1/machines/{machine}`: checks a definition and adds it as a version of the machine.
pub(crate) async fn apply(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let timeout = call.timeout()?;
    let headers = call.write_headers()?;
    let machine = call.path("machine");
    let format = format(&call)?;
    let source = String::from_utf8_lossy(&call.body);
    let (turn, body) = (app.turn(&call).await?, call.body.clone());
    let parse = move || turn.run(|| quorate_machine::parse_bytes(&body, format));
    let parsed = tokio::task::spawn_blocking(parse).await;
    let Checked { definition, errors, warnings } = parsed.map_err(|_| Failure::internal(WasApplied::No))?;
    let Some(definition) = definition else {
        let mut failure = Failure::new(
            ProblemCode::InvalidDefinition,
            match errors.len() {
                1 => "the definition has an error".to_owned(),
                count => format!("the definition has {count} errors"),
            },
            "correct what `errors` lists; `quorate check FILE` shows the same without a server",
        );
        failure.problem_mut().errors = errors.iter().map(|error| error.to_api(&machine, &source)).collect();
        return Err(failure);
    };
    check_name(&machine, &definition)?;
    if machine == BUILT_IN && definition.version() > 1 {
        let what = format!("the machine {BUILT_IN} is built in, so it has no further versions");
        return Err(Failure::new(ProblemCode::Refused, what, "choose another name for your machine"));
    }
    let command =
        Command::Define { canonical_json: definition.canonical_json().to_owned(), hash: definition.hash() };
    let proposed =
        app.propose(headers, command, false, timeout).await.map_err(|error| Failure::propose(&error))?;
    let Reply::Defined(defined) = proposed.reply else { return Err(translate::strange_reply()) };
    let created = became_new(&defined)?;
    let warnings = warnings.iter().map(|warning| warning.to_api(&machine, &source)).collect();
    let Defined { outcome: _, machine, version, hash, index, term } = defined;
    let applied =
        DefinitionApplied { machine, version, hash: hash.to_string(), created, index, term, warnings };
    Ok(json(if created { 201 } else { 200 }, &applied))
}

/// `GET /v1/machines`: lists the machines that the caller may read.
pub(crate) async fn list(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["limit", "cursor", "consistency", "timeout"])?;
    let (limit, after) = (call.limit()?, call.cursor()?);
    let turn = app.turn(&call).await?;
    let held = turn.clone();
    let page = app
        .read(&call, move |registry| Ok(held.run(|| registry.machines_page(limit, after.as_deref()))))
        .await?;
    page.answer(|(mut machines, next)| {
        if let Some(caller) = &call.caller {
            machines.retain(|machine| caller.may(Role::Reader, Some(&machine.machine)));
        }
        let cursor = next.as_deref().map(write_cursor);
        Ok(MachineList { machines, cursor })
    })
}

/// `GET /v1/machines/{machine}`: returns a definition, by default the newest version.
pub(crate) async fn get(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["version", "consistency", "timeout"])?;
    let machine = call.path("machine");
    let version = call.number("version")?;
    let definition = app.read(&call, move |registry| registry.definition(&machine, version)).await?;
    definition.answer(|definition| {
        let canonical = serde_json::from_str(definition.canonical_json()).map_err(|error| {
            tracing::error!(%error, "a canonical definition is not JSON");
            Failure::internal(WasApplied::No)
        })?;
        Ok(MachineDefinition {
            machine: definition.name().to_owned(),
            version: definition.version(),
            hash: definition.hash().to_string(),
            definition: canonical,
        })
    })
}

/// `DELETE /v1/machines/{machine}`: deletes a machine without instances.
pub(crate) async fn remove(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let machine = call.path("machine");
    let command = Command::Drop { machine: machine.clone() };
    let deletion = match app.decide(&call, call.write_headers()?, &machine, command, false).await? {
        Err(rejection) => Deletion::Rejected(rejection),
        Ok(Proposed { reply: Reply::Dropped { index, term }, .. }) => {
            Deletion::Deleted(DeletedMachine { machine, index, term })
        }
        Ok(_) => return Err(translate::strange_reply()),
    };
    Ok(json(deletion.meaning().status, &deletion))
}

/// `GET /v1/machines/{machine}/diagram`: draws the machine as text, SVG or Mermaid.
pub(crate) async fn diagram(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["format", "version", "consistency", "timeout"])?;
    let (machine, version) = (call.path("machine"), call.number("version")?);
    let (draw, media_type): (fn(&Definition, &_) -> String, _) = match call.text("format") {
        None | Some("text") => (quorate_machine::diagram::text, "text/plain; charset=utf-8"),
        Some("svg") => (quorate_machine::diagram::svg, "image/svg+xml"),
        Some("mermaid") => (quorate_machine::diagram::mermaid, "text/plain; charset=utf-8"),
        Some(other) => {
            let what = format!("invalid value {other:?} for the parameter format");
            return Err(Failure::invalid_argument(what, "write text, svg or mermaid"));
        }
    };
    let read = move |registry: &Registry| {
        let definition = registry.definition(&machine, version)?;
        let counts = registry.count_version(&machine, definition.version())?;
        Ok((definition, registry.count(&machine)?.total - counts.total, counts.states))
    };
    let mut response = app.read(&call, read).await?.text(|(definition, others, counts)| {
        let mut picture = draw(&definition, &counts);
        if others > 0 && media_type.starts_with("text/plain") && !picture.starts_with("stateDiagram") {
            picture.push_str(&format!("\n{others} more instances have other versions\n"));
        }
        picture
    });
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    Ok(response)
}

fn format(call: &Call) -> Result<Format, Failure> {
    match call.media_type().as_deref() {
        Some("application/toml" | "text/x-toml") => Ok(Format::Toml),
        Some("application/json") => Ok(Format::Json),
        other => Err(Failure::new(
            ProblemCode::UnsupportedMediaType,
            format!(
                "a definition is TOML or JSON, the body is {}",
                other.unwrap_or("sent without Content-Type")
            ),
            "send the header `Content-Type: application/toml` or `Content-Type: application/json`",
        )),
    }
}

/// Refuses a definition whose machine name differs from the name in the path, because the caller may have sent the wrong file.
fn check_name(machine: &str, definition: &Definition) -> Result<(), Failure> {
    if definition.name() == machine {
        return Ok(());
    }
    Err(Failure::invalid_argument(
        format!("the path names machine {machine:?}, the definition {:?}", definition.name()),
        format!("PUT it to /v1/machines/{}", definition.name()),
    ))
}

/// True if the definition was added, false if it existed already. All other outcomes become errors.
fn became_new(defined: &Defined) -> Result<bool, Failure> {
    let Defined { outcome, machine, version, .. } = defined;
    let (code, detail, hint) = match outcome {
        DefineOutcome::New => return Ok(true),
        DefineOutcome::Unchanged => return Ok(false),
        DefineOutcome::VersionTaken { hash } => (
            ProblemCode::VersionConflict,
            format!("machine {machine:?} has another definition as version {version}, with the hash {hash}"),
            format!(
                "raise the version in the definition to {} or more: an applied version cannot be changed",
                version.saturating_add(1)
            ),
        ),
        DefineOutcome::NotNewer { latest } => (
            ProblemCode::VersionConflict,
            format!("machine {machine:?} is at version {latest} already, the definition says {version}"),
            format!("raise the version in the definition to {} or more", latest.saturating_add(1)),
        ),
        DefineOutcome::UnknownOldState { state, version } => (
            ProblemCode::InvalidDefinition,
            format!("`migrate.states` renames {state:?}, which is not a state of version {version}"),
            format!("`quorate machine show {machine} --version {version}` shows its states"),
        ),
        DefineOutcome::LimitReached { max_definitions } => (
            ProblemCode::LimitReached,
            format!("the cluster keeps {max_definitions} definitions and no more"),
            "apply fewer versions".to_owned(),
        ),
        DefineOutcome::Full { max_bytes } => (
            ProblemCode::LimitReached,
            format!("instances and definitions take {max_bytes} bytes of memory, which is the limit"),
            "delete instances in final states: `retain` does this automatically".to_owned(),
        ),
        DefineOutcome::HashMismatch { .. } | DefineOutcome::Invalid => (
            ProblemCode::InvalidDefinition,
            "the leader refuses the definition, although it is valid on this node".to_owned(),
            "the nodes run different versions of Quorate: finish the upgrade first".to_owned(),
        ),
    };
    Err(Failure::new(code, detail, hint))
}
