//! What the OpenAPI document says about a method, in terms that all languages share.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

pub(super) struct Operation<'a> {
    pub(super) id: &'a str,
    /// The two parts of `x-method`.
    pub(super) group: &'a str,
    pub(super) name: &'a str,
    pub(super) summary: &'a str,
    /// The paragraphs of the method's documentation.
    pub(super) docs: Vec<String>,
    /// The paragraph of the description that starts with "Fails with".
    pub(super) errors: Option<&'a str>,
    /// The HTTP method, in upper case.
    pub(super) method: String,
    pub(super) path: &'a str,
    pub(super) path_parameters: Vec<Field<'a>>,
    /// The query parameters, except for `timeout` and `consistency`, which the clients manage.
    pub(super) query: Vec<Field<'a>>,
    pub(super) has_timeout: bool,
    pub(super) has_consistency: bool,
    /// The name of the body's schema.
    pub(super) body: Option<&'a str>,
    pub(super) body_fields: Vec<Field<'a>>,
    /// A string stands for a response that is text rather than JSON.
    pub(super) response: Type<'a>,
    pub(super) retry: Retry<'a>,
    pub(super) waits_for: Option<WaitsFor>,
}

/// A parameter, or a field of a body.
pub(super) struct Field<'a> {
    pub(super) name: &'a str,
    pub(super) description: &'a str,
    pub(super) kind: Type<'a>,
    pub(super) is_required: bool,
}

#[derive(PartialEq)]
pub(super) enum Type<'a> {
    Any,
    Boolean,
    Unsigned,
    String,
    /// The name of a machine, for which the clients also accept a typed machine.
    Machine,
    Schema(&'a str),
    List(Box<Type<'a>>),
    Map(Box<Type<'a>>),
}

/// Whether a request is sent again after an attempt that may have been applied.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Retry<'a> {
    Always,
    WithKey,
    /// Only if this field of the body is set.
    IfSet(&'a str),
    Never,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum WaitsFor {
    /// The node gives each member a second to respond. `timeout` would change that time.
    Members,
    /// The leader makes a change that can take as long as the whole call.
    Leader,
}

/// Returns the operations that have an `x-method`, sorted by it.
pub(super) fn all(document: &Value) -> Result<Vec<Operation<'_>>> {
    let mut operations = Vec::new();
    for (path, item) in entries(&document["paths"]) {
        for (method, source) in entries(item).filter(|(_, it)| it.get("x-method").is_some()) {
            let operation = Operation::parse(document, method, path, source);
            operations.push(operation.with_context(|| format!("cannot generate {method} {path}"))?);
        }
    }
    operations.sort_by_key(|operation| (operation.group, operation.name));
    Ok(operations)
}

impl<'a> Operation<'a> {
    fn parse(document: &'a Value, method: &str, path: &'a str, source: &'a Value) -> Result<Self> {
        let parameters = || items(&source["parameters"]);
        let has = |name: &str| parameters().any(|parameter| parameter["name"] == name);
        let fields_in = |place: &str| -> Result<Vec<_>> {
            parameters()
                .filter(|it| it["in"] == place)
                .filter(|it| it["name"] != "timeout" && it["name"] != "consistency")
                .map(|it| Field::new(text(&it["name"]), it, &it["schema"], it["required"] == true))
                .collect()
        };
        ensure!(!has("cursor"), "a list with pages needs hand-written methods");
        ensure!(source["responses"]["409"].is_null(), "rejections need hand-written methods");
        ensure!(method == "get" || !has("consistency"), "a read must use GET");

        let body = reference(&source["requestBody"]["content"]["application/json"]["schema"]);
        ensure!(body.is_some() || source["requestBody"].is_null(), "the body must name a schema");
        let schema = &document["components"]["schemas"][body.unwrap_or_default()];
        let body_fields = entries(&schema["properties"]).map(|(name, field)| {
            Field::new(name, field, field, items(&schema["required"]).any(|it| it == name))
        });
        let (_, response) = entries(&source["responses"]["200"]["content"])
            .next()
            .context("there is no response with the status 200")?;

        let idempotent = &source["x-idempotent"];
        let retry = if has("Idempotency-Key") {
            Retry::WithKey
        } else if idempotent == true || matches!(method, "get" | "put") {
            Retry::Always
        } else {
            idempotent.as_str().map_or(Retry::Never, Retry::IfSet)
        };
        let waits_for = match source["x-waits-for"].as_str() {
            None => None,
            Some("members") => Some(WaitsFor::Members),
            Some("leader") => Some(WaitsFor::Leader),
            Some(other) => bail!("x-waits-for must be `members` or `leader`, not `{other}`"),
        };
        let (group, name) =
            text(&source["x-method"]).split_once('.').context("x-method must be GROUP.NAME")?;
        let (docs, errors) = documentation(source, retry);
        Ok(Operation {
            id: text(&source["operationId"]),
            group,
            name,
            summary: text(&source["summary"]),
            docs,
            errors,
            method: method.to_uppercase(),
            path,
            path_parameters: fields_in("path")?,
            query: fields_in("query")?,
            has_timeout: has("timeout"),
            has_consistency: has("consistency"),
            body,
            body_fields: body_fields.collect::<Result<_>>()?,
            response: Type::of(&response["schema"])?,
            retry,
            waits_for,
        })
    }

    /// The segments of the path as expressions: string literals, and `value` of each parameter.
    pub(super) fn segments(&self, value: impl Fn(&Field) -> String) -> Vec<String> {
        let expression = |segment: &str| {
            let mut parameters = self.path_parameters.iter();
            let parameter = parameters.find(|it| segment == format!("{{{}}}", it.name));
            parameter.map_or_else(|| format!("{segment:?}"), &value)
        };
        self.path.split('/').skip(1).map(expression).collect()
    }
}

/// Returns the paragraphs that describe a method, and the one about its errors.
fn documentation<'a>(source: &'a Value, retry: Retry) -> (Vec<String>, Option<&'a str>) {
    let mut docs = vec![third_person(text(&source["summary"]))];
    let mut errors = None;
    for paragraph in text(&source["description"]).split_terminator("\n\n") {
        if paragraph.starts_with("Fails with") {
            errors = Some(paragraph);
        } else {
            docs.push(paragraph.to_owned());
        }
    }
    let needs = match source["x-role"].as_str() {
        Some(role) => format!("It needs the role `{role}`"),
        None => "It needs no credentials".to_owned(),
    };
    docs.push(match retry {
        Retry::Always => format!("{needs}."),
        Retry::WithKey => format!("{needs}. An idempotency key makes its retries safe."),
        Retry::IfSet(field) => {
            format!("{needs}. Without `{field}`, it is not retried after an unknown outcome.")
        }
        Retry::Never => format!("{needs}, and is not retried after an unknown outcome."),
    });
    (docs, errors)
}

/// Turns the summary "Add a node" into the sentence "Adds a node."
fn third_person(summary: &str) -> String {
    let (verb, rest) = summary.split_at(summary.find(' ').unwrap_or(summary.len()));
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| verb.ends_with(ending));
    match verb.strip_suffix('y') {
        Some(stem) if !ends_with(&["ay", "oy"]) => format!("{stem}ies{rest}."),
        _ if ends_with(&["s", "sh", "ch", "x"]) => format!("{verb}es{rest}."),
        _ if verb == "Get" => format!("Returns{rest}."),
        _ => format!("{verb}s{rest}."),
    }
}

impl<'a> Field<'a> {
    fn new(name: &'a str, source: &'a Value, schema: &'a Value, is_required: bool) -> Result<Self> {
        let kind = if name == "machine" { Type::Machine } else { Type::of(schema)? };
        Ok(Field { name, description: text(&non_null(source)["description"]), kind, is_required })
    }
}

impl<'a> Type<'a> {
    fn of(schema: &'a Value) -> Result<Self> {
        let schema = non_null(schema);
        if let Some(name) = reference(schema) {
            return Ok(Type::Schema(name));
        }
        // The type of an optional field is a list that ends with "null".
        Ok(match schema["type"].as_str().or(schema["type"][0].as_str()) {
            None => Type::Any,
            Some("boolean") => Type::Boolean,
            Some("integer") if schema["minimum"].is_u64() => Type::Unsigned,
            Some("string") => Type::String,
            Some("array") => Type::List(Type::of(&schema["items"])?.into()),
            Some("object") => Type::Map(Type::of(&schema["additionalProperties"])?.into()),
            Some(_) => bail!("unsupported schema {schema}"),
        })
    }
}

/// Looks into the `oneOf` that makes a reference optional.
fn non_null(schema: &Value) -> &Value {
    items(&schema["oneOf"]).find(|variant| variant["type"] != "null").unwrap_or(schema)
}

fn reference(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
