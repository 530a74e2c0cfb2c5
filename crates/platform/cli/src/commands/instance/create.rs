//! `quorate create`: creates an instance.

use quorate_api::outcome::{Outcome, RejectionCode};
use quorate_api::status_codes::Exit;
use quorate_client::Accepted;

use crate::commands::instance::wait::{self, AndWaitArgs};
use crate::commands::instance::write::{
    NEW_KEY_HINT, WriteArgs, decision, print_rejection, report_rejection, with_args,
};
use crate::context::Context;
use crate::error::CliError;
use crate::hints::LIST_MACHINES;
use crate::options::json_object;
use crate::output::entry;
use crate::target::{self, Target};

#[derive(clap::Args, Debug)]
pub(crate) struct CreateArgs {
    /// The instance; the server generates an id if you omit it
    #[arg(value_name = "MACHINE[/ID]")]
    target: String,
    /// Initial context values as a JSON object; they override the defaults
    #[arg(long = "context", id = "context", value_name = "JSON")]
    initial: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    and_wait: AndWaitArgs,
}

pub(crate) async fn run(context: &mut Context, args: CreateArgs) -> Result<Exit, CliError> {
    let CreateArgs { target, initial, write, and_wait } = args;
    let (machine, id) = target::split(&target)?;
    let key = write.choose_key();
    let initial = initial.map(|text| json_object("--context", &text)).transpose()?;
    let mut request = context.client.create(&machine, initial);
    if let Some(id) = id {
        request = request.id(id);
    }
    let creation = match decision(with_args!(request, write, &key).await) {
        Ok(creation) => creation.map_or_else(Outcome::Rejected, Outcome::Created),
        Err(failure) => {
            if failure.exit != Exit::Unknown {
                return Err(failure);
            }
            let hint =
                format!("check with `quorate list {machine}`, or {}", WriteArgs::retry_hint(&key));
            return Err(failure.hint(hint));
        }
    };
    let will_wait = and_wait.wait && matches!(creation, Outcome::Created(_));
    if !context.output.is_table() && !will_wait {
        context.output.value(&creation).map_err(CliError::after_applied)?;
    }
    match &creation {
        Outcome::Created(created) if context.output.is_table() => {
            let row = vec![
                format!("{}/{}", created.machine, created.id),
                created.state.clone(),
                created.revision.to_string(),
                entry(created.term, created.index),
            ];
            let shown =
                context.output.table(&["INSTANCE", "STATE", "REVISION", "ENTRY"], vec![row]);
            shown.map_err(CliError::after_applied)?;
        }
        Outcome::Created(_)
        | Outcome::Committed(_)
        | Outcome::Ignored(_)
        | Outcome::Deferred(_)
        | Outcome::Appended(_) => {}
        Outcome::Rejected(rejection) => {
            if context.output.is_table() {
                print_rejection(context, rejection)?;
            }
            let hint = match creation.status_codes().exit {
                Exit::NotFound => Some(LIST_MACHINES.to_owned()),
                Exit::Conflict if rejection.code == RejectionCode::IdempotencyConflict => {
                    Some(NEW_KEY_HINT.to_owned())
                }
                Exit::Conflict => Some(format!("run `quorate get {target}` to see it")),
                Exit::Ok
                | Exit::Error
                | Exit::Usage
                | Exit::Rejected
                | Exit::Unavailable
                | Exit::Unknown
                | Exit::Applied
                | Exit::TimedOut
                | Exit::Incident => None,
            };
            report_rejection(rejection, hint);
        }
    }
    if will_wait && let Outcome::Created(created) = &creation {
        let target = Target { machine, id: created.id.clone() };
        let accepted = Accepted::Created(created.clone());
        return wait::after_write(context, &and_wait, &target, &creation, &accepted).await;
    }
    Ok(creation.status_codes().exit)
}
