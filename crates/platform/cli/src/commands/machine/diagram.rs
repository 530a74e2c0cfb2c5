//! `quorate diagram`: draws a machine.

use std::path::Path;

use quorate_api::status_codes::Exit;
use quorate_machine::diagram::{self, Counts};

use crate::commands::machine::file::{DefinitionFile, is_file};
use crate::context::Context;
use crate::context::parse_definition;
use crate::error::CliError;
use crate::options::GlobalArgs;
use crate::output::Output;

#[derive(clap::Args, Debug)]
pub(crate) struct DiagramArgs {
    /// A definition file, or the name of a machine in the cluster (which adds instance counts)
    #[arg(value_name = "FILE|MACHINE")]
    source: String,
    /// Diagram format
    #[arg(long, value_enum, default_value_t = DiagramFormat::Mermaid)]
    format: DiagramFormat,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum DiagramFormat {
    /// Mermaid source, for Markdown
    Mermaid,
    /// DOT source, for Graphviz
    Dot,
}

pub(crate) async fn run(
    output: &mut Output,
    global: &GlobalArgs,
    args: DiagramArgs,
) -> Result<Exit, CliError> {
    let source = args.source.as_str();
    let (definition, counts) = if is_file(source)? {
        (DefinitionFile::read_valid(Path::new(source))?, Counts::new())
    } else {
        let context = Context::new(global)?;
        let read_error = |error| CliError::from_read(error, source);
        let stored = context.definition(source, None).await.map_err(read_error)?;
        (parse_definition(&stored)?, context.client.count(source).await.map_err(read_error)?.states)
    };
    let diagram = match args.format {
        DiagramFormat::Mermaid => diagram::mermaid(&definition, &counts),
        DiagramFormat::Dot => diagram::dot(&definition, &counts),
    };
    output.line(diagram.trim_end())?;
    Ok(Exit::Ok)
}
