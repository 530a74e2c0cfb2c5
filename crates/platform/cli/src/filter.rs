//! The flags `--where` and `--param`.

use quorate_api::strict::json_error_message;
use serde_json::{Map, Value};

use crate::error::CliError;

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct WhereArgs {
    /// Only instances that match this condition, e.g. 'ctx.customer == $customer'
    #[arg(long = "where", value_name = "CONDITION")]
    pub(crate) condition: Option<String>,
    /// A parameter of --where: NAME=TEXT for a string, or NAME:=JSON for a number, a boolean or a list
    #[arg(long = "param", value_name = "NAME=VALUE", value_parser = parameter, requires = "condition")]
    params: Vec<(String, Value)>,
}

impl WhereArgs {
    /// Returns the parameters, if there is a condition. Fails if a name is given twice.
    pub(crate) fn params(&self) -> Result<Option<Map<String, Value>>, CliError> {
        let mut params = Map::new();
        for (name, value) in &self.params {
            if params.insert(name.clone(), value.clone()).is_some() {
                return Err(CliError::usage(format!("the parameter `{name}` is given twice")));
            }
        }
        Ok(self.condition.is_some().then_some(params))
    }
}

/// Adds the flags to a request of the client that has the methods `filter` and `param`.
macro_rules! filtered {
    ($request:expr, $args:expr) => {
        match &$args.condition {
            None => $request,
            Some(condition) => {
                let params = $args.params()?.into_iter().flatten();
                params.fold($request.filter(condition), |it, (name, value)| it.param(name, value))
            }
        }
    };
}
pub(crate) use filtered;

fn parameter(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=TEXT or NAME:=JSON")?;
    let Some(name) = name.strip_suffix(':') else { return Ok((name.to_owned(), value.into())) };
    let value = serde_json::from_str(value).map_err(|error| json_error_message(&error))?;
    Ok((name.to_owned(), value))
}
