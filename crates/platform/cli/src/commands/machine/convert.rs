//! `quorate convert`: translates between definitions and XState configs.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use quorate_api::status_codes::Exit;
use quorate_machine::Format;
use quorate_xstate as xstate;

use crate::error::CliError;
use crate::output::Output;
use crate::output::stderr::note;

const EXPORTING: &str = r#"A plain JSON.stringify loses guards and actions. Export a chart with this function:

const exportConfig = (machine) =>
  JSON.stringify(machine.config, (key, value) => {
    if (typeof value === "function") {
      if (value.stateValue) return { type: "stateIn", params: { stateValue: value.stateValue } };
      const isBuiltIn = "resolve" in value || "check" in value;
      return `$function ${isBuiltIn ? `${value.name}(...)` : value}`;
    }
    // `E: undefined` ignores an event, and would be left out too.
    if (key !== "on" || value?.constructor !== Object) return value;
    return Object.fromEntries(Object.entries(value).map(([e, to]) => [e, to ?? { actions: [] }]));
  }, 2);
"#;

#[derive(clap::Args, Debug)]
#[command(after_long_help = EXPORTING)]
pub(crate) struct ConvertArgs {
    /// An XState config in JSON, or a definition
    file: PathBuf,
    /// What to write to stdout [default: xstate for a .toml file, otherwise toml]
    #[arg(long, value_enum, value_name = "FORMAT")]
    to: Option<Target>,
    /// The version of XState that the config was written for [default: inferred from its keys]
    #[arg(long, value_enum, value_name = "VERSION")]
    xstate_version: Option<XstateVersion>,
}

#[derive(Copy, Clone, Debug, clap::ValueEnum)]
enum XstateVersion {
    #[value(name = "4")]
    V4,
    #[value(name = "5")]
    V5,
}

#[derive(Copy, Clone, Debug, clap::ValueEnum)]
enum Target {
    /// A definition in TOML
    Toml,
    /// A definition in JSON
    Json,
    /// An XState 5 config in JSON
    Xstate,
}

pub(crate) fn run(output: &mut Output, args: ConvertArgs) -> Result<Exit, CliError> {
    let ConvertArgs { file, to, xstate_version } = args;
    let version = xstate_version.map(|version| match version {
        XstateVersion::V4 => xstate::Version::V4,
        XstateVersion::V5 => xstate::Version::V5,
    });
    let name = file.to_string_lossy();
    let mut source = String::new();
    // Read a little more than the limit, so that the converter reports a file that is too large.
    let limit = xstate::MAX_CONFIG_BYTES as u64 + 1;
    File::open(&file)
        .and_then(|opened| opened.take(limit).read_to_string(&mut source))
        .map_err(|error| CliError::file(&file, "read", &error))?;
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let converted = match (Format::of_file_name(&name).unwrap_or(Format::Json), to) {
        (Format::Toml, Some(Target::Toml | Target::Json)) => {
            let message = format!("{name} is a definition, which can only be converted to XState");
            return Err(CliError::usage(message));
        }
        (format @ Format::Toml, None) | (format, Some(Target::Xstate)) => {
            if version == Some(xstate::Version::V4) {
                return Err(CliError::usage("a definition can only be converted to XState 5"));
            }
            xstate::export(&source, format)
        }
        (Format::Json, None | Some(Target::Toml)) => {
            xstate::import(&source, &stem, version, Format::Toml)
        }
        (Format::Json, Some(Target::Json)) => xstate::import(&source, &stem, version, Format::Json),
    };
    if let Some(text) = &converted.text {
        output.line(text.trim_end())?;
    }
    for diagnostic in converted.warnings.iter().chain(&converted.errors) {
        note(diagnostic.render(&name, &source).trim_end());
        note("");
    }
    match (&converted.text, converted.errors.is_empty()) {
        (_, true) => Ok(Exit::Ok),
        (None, false) => Err(CliError::new(Exit::Error, format!("cannot convert {name}"))),
        (Some(_), false) => Err(CliError::new(Exit::Error, "the definition is incomplete")
            .hint("replace each TODO in it, and run `quorate check`")),
    }
}
