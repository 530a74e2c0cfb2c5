//! The table of each machine, with a typed column for each field of its context.
//!
//! Columns are only ever added, because views may depend on them. A field that changes its type gets
//! a second column. `mirrored_fields` remembers which column belongs to which field and type.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use anyhow::{Context, Result};
use quorate_client::{Client, ErrorKind};
use serde_json::{Map, Value, json};

use crate::database::{Connection, identifier, quote};
use crate::json;

/// The columns that every table has.
const COMMON: &str = "id text PRIMARY KEY, state text NOT NULL, revision bigint NOT NULL,
    version numeric NOT NULL, created_at timestamptz, changed_at timestamptz NOT NULL, context jsonb NOT NULL";
/// Those that each change replaces.
const REPLACED: [&str; 5] = ["state", "revision", "version", "changed_at", "context"];
/// A row must fit into a page of 8 KiB, in which a long value still takes up to 24 bytes.
const MAX_TYPED_COLUMNS: usize = 200;

/// The state of an instance.
pub(super) struct InstanceRow {
    pub(super) state: String,
    pub(super) revision: u64,
    pub(super) version: u64,
    /// `None` keeps the time that the table has.
    pub(super) created_ms: Option<u64>,
    pub(super) changed_ms: u64,
    pub(super) context: Map<String, Value>,
    /// The columns for the fields of its version.
    pub(super) columns: Arc<[Column]>,
}

#[derive(Clone)]
pub(super) struct Column {
    field: String,
    sql_type: String,
    name: String,
}

struct Table {
    name: String,
    columns: Vec<Column>,
    versions: HashMap<u64, Arc<[Column]>>,
}

pub(super) struct Tables<'a> {
    connection: &'a Connection,
    client: &'a Client,
    by_machine: HashMap<String, Table>,
}

impl<'a> Tables<'a> {
    pub(super) async fn open(connection: &'a Connection, client: &'a Client) -> Result<Tables<'a>> {
        // If someone has dropped a table, only a new load can bring its rows back.
        let forget_dropped = "
            WITH dropped AS (
                DELETE FROM mirrored_machines WHERE to_regclass(quote_ident(table_name)) IS NULL RETURNING 1)
            DELETE FROM mirror WHERE EXISTS (SELECT FROM dropped)";
        connection.execute(forget_dropped, &[]).await?;
        let mut by_machine = HashMap::new();
        for row in
            connection.query("SELECT machine, table_name FROM mirrored_machines", &[]).await?
        {
            by_machine.insert(
                row.get(0),
                Table { name: row.get(1), columns: Vec::new(), versions: HashMap::new() },
            );
        }
        for row in connection
            .query("SELECT machine, field, type, column_name FROM mirrored_fields", &[])
            .await?
        {
            if let Some(table) = by_machine.get_mut(row.get::<_, &str>(0)) {
                table.columns.push(Column {
                    field: row.get(1),
                    sql_type: row.get(2),
                    name: row.get(3),
                });
            }
        }
        Ok(Tables { connection, client, by_machine })
    }

    /// Creates the table and the columns that instances of this version need.
    pub(super) async fn prepare(&mut self, machine: &str, version: u64) -> Result<()> {
        if self.by_machine.get(machine).is_some_and(|table| table.versions.contains_key(&version)) {
            return Ok(());
        }
        let definition = match self.client.machine(machine).version(version).await {
            // The machine has been deleted since, and the feed will soon delete its instances.
            Err(error) if error.kind() == ErrorKind::NotFound => Value::Null,
            found => found?.definition,
        };
        let mut table = match self.by_machine.remove(machine) {
            Some(table) => table,
            None => self.create_table(machine).await?,
        };
        let mut columns = Vec::new();
        for (field, declaration) in definition["context"].as_object().into_iter().flatten() {
            let sql_type = sql_type(declaration);
            let known =
                table.columns.iter().find(|it| it.field == *field && it.sql_type == sql_type);
            if let Some(column) = known {
                columns.push(column.clone());
            } else if table.columns.len() < MAX_TYPED_COLUMNS {
                let column = self.add_column(machine, &table.name, field, sql_type).await?;
                table.columns.push(column.clone());
                columns.push(column);
            }
        }
        table.versions.insert(version, columns.into());
        self.by_machine.insert(machine.to_owned(), table);
        Ok(())
    }

    pub(super) fn forget_versions(&mut self, machine: &str) {
        self.by_machine.get_mut(machine).into_iter().for_each(|table| table.versions.clear());
    }

    /// The columns of a version that has been prepared.
    pub(super) fn columns(&self, machine: &str, version: u64) -> Arc<[Column]> {
        Arc::clone(&self.by_machine[machine].versions[&version])
    }

    /// Statements that are sent together form one transaction, or join the one that is open.
    async fn create_table(&self, machine: &str) -> Result<Table> {
        let name = identifier(machine, "_instances");
        let table = quote(&name);
        let values = literals(&[machine, &name]);
        let create = format!(
            "CREATE TABLE {table} ({COMMON}); INSERT INTO mirrored_machines VALUES ({values})"
        );
        self.connection.batch_execute(&create).await?;
        Ok(Table { name, columns: Vec::new(), versions: HashMap::new() })
    }

    async fn add_column(
        &self,
        machine: &str,
        table: &str,
        field: &str,
        sql_type: &str,
    ) -> Result<Column> {
        // This includes the system columns, such as `xmin`, and any that users have added.
        let query = "SELECT attname::text FROM pg_attribute WHERE attrelid = to_regclass($1::text)";
        let taken = self.connection.query(query, &[&quote(table)]).await?;
        let suffixes = [String::new(), format!("_{sql_type}")].into_iter();
        let suffixes = suffixes.chain((2..).map(|number| format!("_{sql_type}_{number}")));
        let mut names = suffixes.map(|suffix| identifier(field, &suffix));
        let name = names
            .find(|name| taken.iter().all(|row| row.get::<_, &str>(0) != name))
            .unwrap_or_default();

        let table = quote(table);
        let column = quote(&name);
        let values = literals(&[machine, field, sql_type, &name]);
        // While this waits for a long query, all later queries wait behind it. So it gives up soon.
        let add = format!(
            "SET LOCAL lock_timeout = '500ms';
             ALTER TABLE {table} ADD {column} {sql_type};
             INSERT INTO mirrored_fields VALUES ({values})"
        );
        let added = self.connection.batch_execute(&add).await;
        added.with_context(|| format!("cannot add the column {column} to {table}; a long transaction may be using the table"))?;
        Ok(Column { field: field.to_owned(), sql_type: sql_type.to_owned(), name })
    }

    pub(super) async fn delete_all_instances(&self) -> Result<()> {
        for table in self.by_machine.values() {
            self.connection.batch_execute(&format!("DELETE FROM {}", quote(&table.name))).await?;
        }
        Ok(())
    }

    /// Replaces or deletes instances of a machine that has been prepared.
    pub(super) async fn write(
        &self,
        machine: &str,
        instances: &BTreeMap<String, Option<InstanceRow>>,
    ) -> Result<()> {
        let table = &self.by_machine[machine];
        let name = quote(&table.name);
        let deleted: Vec<&String> =
            instances.iter().filter(|(_, row)| row.is_none()).map(|(id, _)| id).collect();
        if !deleted.is_empty() {
            self.connection
                .execute(&format!("DELETE FROM {name} WHERE id = ANY ($1)"), &[&deleted])
                .await?;
        }
        let rows: Vec<Value> =
            instances.iter().filter_map(|(id, row)| Some(row.as_ref()?.to_json(id))).collect();
        let typed = table.columns.iter().map(|column| column.name.as_str());
        let replaced: Vec<String> = REPLACED.into_iter().chain(typed).map(quote).collect();
        let updates: Vec<String> =
            replaced.iter().map(|column| format!("{column} = excluded.{column}")).collect();
        let replaced = replaced.join(", ");
        let updates = updates.join(", ");
        // `NULL::name` could mean a built-in type, but none ends in `_instances`.
        let upsert = format!(
            "INSERT INTO {name} AS existing (id, created_at, {replaced})
             SELECT id, created_at, {replaced} FROM json_populate_recordset(NULL::{name}, $1::text::json)
             ON CONFLICT (id) DO UPDATE
             SET created_at = coalesce(excluded.created_at, existing.created_at), {updates}"
        );
        self.connection.execute(&upsert, &[&json::encode(&rows)?]).await?;
        Ok(())
    }
}

impl InstanceRow {
    fn to_json(&self, id: &str) -> Value {
        let mut row = json!({
            "id": id,
            "state": self.state,
            "revision": self.revision,
            "version": self.version,
            "created_at": self.created_ms.map(json::timestamp),
            "changed_at": json::timestamp(self.changed_ms),
            "context": self.context,
        });
        for column in self.columns.iter() {
            if let Some(value) =
                self.context.get(&column.field).filter(|value| fits(value, &column.sql_type))
            {
                row[&column.name] = value.clone();
            }
        }
        row
    }
}

fn sql_type(declaration: &Value) -> &'static str {
    match declaration["type"].as_str().unwrap_or_default() {
        "string" | "enum" => "text",
        "int" => "bigint",
        "double" => "float8",
        "bool" => "boolean",
        "timestamp" => "timestamptz",
        "duration" => "interval",
        _ => "jsonb",
    }
}

/// Whether PostgreSQL can convert a value. One that it cannot would stop the mirror for good, and that
/// can happen: an old event may belong to an earlier machine with the same name and version.
fn fits(value: &Value, sql_type: &str) -> bool {
    let text = value.as_str().unwrap_or_default();
    match sql_type {
        "text" => value.is_string(),
        "bigint" => value.is_i64(),
        "float8" => value.is_number(),
        "boolean" => value.is_boolean(),
        "timestamptz" => is_timestamp(text),
        "interval" => is_duration(text),
        _ => true,
    }
}

/// Recognizes a time as the cluster writes it, such as `2030-01-31T08:00:00.5Z`.
fn is_timestamp(text: &str) -> bool {
    let time = text.strip_suffix('Z').and_then(|text| text.parse::<jiff::civil::DateTime>().ok());
    time.is_some_and(|time| time.year() >= 1 && text.starts_with(&format!("{time:.0}")))
}

/// Recognizes a duration as the cluster writes it, such as `-0.5s`.
fn is_duration(text: &str) -> bool {
    let Some(seconds) = text.strip_prefix('-').unwrap_or(text).strip_suffix('s') else {
        return false;
    };
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
    let is_number = |digits: &str| {
        (1..=10).contains(&digits.len()) && digits.bytes().all(|it| it.is_ascii_digit())
    };
    is_number(whole) && is_number(fraction)
}

/// Formats strings for a statement that cannot have parameters.
fn literals(values: &[&str]) -> String {
    let literal = |text: &&str| format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"));
    values.iter().map(literal).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_times_and_durations_in_the_form_of_the_cluster_fit() {
        for text in
            ["0001-01-01T00:00:00Z", "2030-01-31T08:00:00.5Z", "9999-12-31T23:59:59.999999999Z"]
        {
            assert!(fits(&text.into(), "timestamptz"), "{text}");
        }
        for text in ["", "now", "0000-01-01T00:00:00Z", "2030-02-30T00:00:00Z", "2030-01-31Z"] {
            assert!(!fits(&text.into(), "timestamptz"), "{text}");
        }
        assert!(["0s", "-0.5s", "9223372036.854775807s"].into_iter().all(is_duration));
        assert!(!["s", "1e9s", "99999999999999999999s", "days"].into_iter().any(is_duration));
    }
}
