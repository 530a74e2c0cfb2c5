//! `quorate init`: writes a commented definition to start from.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::Path;

use quorate_api::status_codes::Exit;
use quorate_machine::{BUILT_IN, check_name};

use crate::error::CliError;
use crate::output::Output;

/// Stands for the machine's name in the templates and their commands.
const PLACEHOLDER: &str = "NAME";

const QUEUE_COMMANDS: &str = r#"quorate apply NAME.toml
quorate create NAME/1 --context '{"payload":"hello"}'
quorate task queues NAME
quorate task run NAME/process --max-tasks 1 -- sh -c 'echo "working on $(cat)" >&2'
quorate history NAME/1"#;

const ORDER_COMMANDS: &str = r#"quorate apply NAME.toml
quorate create NAME/1 --context '{"customer":"c7","cents":1999}'
quorate propose NAME/1 pay --data '{"cents":1999}'
quorate propose NAME/1 ship --data '{"tracking":"1Z999"}'
quorate list NAME --where 'ctx.customer == $customer' --param customer=c7
quorate history NAME/1"#;

#[derive(clap::Args, Debug)]
pub(crate) struct InitArgs {
    /// The kind of machine
    template: Template,
    /// The machine name; the definition is written to NAME.toml
    name: String,
}

#[derive(Copy, Clone, Debug, clap::ValueEnum)]
enum Template {
    /// A job queue whose workers run one task, with retries
    Queue,
    /// An order that is paid and shipped, or expires
    Order,
}

pub(crate) fn run(output: &mut Output, args: InitArgs) -> Result<Exit, CliError> {
    let InitArgs { template, name } = args;
    check_name(&name).map_err(|reason| CliError::usage(format!("`{name}`: {reason}")))?;
    if name == BUILT_IN {
        let message = format!("the machine {BUILT_IN} is built in");
        return Err(CliError::usage(message).hint("choose another name"));
    }
    let [definition, commands] = match template {
        Template::Queue => [include_str!("templates/queue.toml"), QUEUE_COMMANDS],
        Template::Order => [include_str!("templates/order.toml"), ORDER_COMMANDS],
    }
    .map(|text| text.replace(PLACEHOLDER, &name));
    let file = format!("{name}.toml");
    match File::create_new(&file).and_then(|mut new| new.write_all(definition.as_bytes())) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let failure = CliError::new(Exit::Error, format!("{file} already exists"));
            return Err(failure.hint("choose another name, or move the file away"));
        }
        Err(error) => return Err(CliError::file(Path::new(&file), "write", &error)),
    }
    let commands: Vec<&str> = commands.lines().collect();
    if output.is_table() {
        let intro = format!("Wrote {file}. With a cluster running (`quorate dev`), try:");
        output.line(&format!("{intro}\n\n  {}", commands.join("\n  ")))?;
    } else {
        output.value(&serde_json::json!({ "file": file, "commands": commands }))?;
    }
    Ok(Exit::Ok)
}
