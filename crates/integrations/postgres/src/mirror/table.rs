//! The table of one machine, with a typed column for each field of its context.
//!
//! Columns are only ever added, because views may depend on them. A field that changes its type gets
//! a second column. `mirrored_fields` remembers which column belongs to which field and type.
//!
//! All methods run within the caller's transaction.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use anyhow::{Context, Result};
use quorate_client::{Client, ClientError, ErrorKind};
use serde_json::{Map, Value, json};

use super::PAGE_LEN;
use crate::database::{Connection, identifier, quote};
use crate::json;

/// The columns that every table has, with their types and constraints.
const COMMON: [(&str, &str, &str); 7] = [
    ("id", "text", "PRIMARY KEY"),
    ("state", "text", "NOT NULL"),
    ("revision", "bigint", "NOT NULL"),
    ("version", "numeric", "NOT NULL"),
    ("created_at", "timestamptz", ""),
    ("changed_at", "timestamptz", "NOT NULL"),
    ("context", "jsonb", "NOT NULL"),
];
/// Those that each change replaces.
const REPLACED: [&str; 5] = ["state", "revision", "version", "changed_at", "context"];
/// A row must fit into a page of 8 KiB, in which a long value still takes up to 24 bytes.
const MAX_TYPED_COLUMNS: usize = 200;

/// Autovacuum yields only to a statement that has waited for `deadlock_timeout`.
const OUTWAIT_AUTOVACUUM: &str = "
    SELECT set_config('lock_timeout', (setting::bigint + 500)::text, true)
    FROM pg_settings WHERE name = 'deadlock_timeout'";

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

/// What to do with the instances for which a table has no row yet.
#[derive(Copy, Clone, PartialEq)]
pub(super) enum NewRows {
    Insert,
    Skip,
}

pub(super) struct Table<'a> {
    connection: &'a Connection,
    client: &'a Client,
    machine: String,
    /// The quoted name. `None` unless the connector has created the table, so that it never touches
    /// a table of the application that has the same name.
    name: Option<String>,
    columns: Vec<Column>,
    /// The columns of the versions that have been prepared.
    pub(super) versions: HashMap<u64, Arc<[Column]>>,
}

impl<'a> Table<'a> {
    pub(super) fn new(connection: &'a Connection, client: &'a Client, machine: &str) -> Table<'a> {
        let machine = machine.to_owned();
        Table {
            connection,
            client,
            machine,
            name: None,
            columns: Vec::new(),
            versions: HashMap::new(),
        }
    }

    /// Reads which table and columns the connector has created.
    pub(super) async fn read(&mut self) -> Result<()> {
        let query = "SELECT (SELECT table_name FROM mirrored_machines WHERE machine = $1)";
        let row = self.connection.query_one(query, &[&self.machine]).await?;
        self.name = row.get::<_, Option<&str>>(0).map(quote);
        let query = "SELECT field, type, column_name FROM mirrored_fields WHERE machine = $1";
        let rows = self.connection.query(query, &[&self.machine]).await?;
        let columns = rows.iter().map(|row| Column {
            field: row.get(0),
            sql_type: row.get(1),
            name: row.get(2),
        });
        self.columns = columns.collect();
        self.versions.clear();
        Ok(())
    }

    pub(super) fn exists(&self) -> bool {
        self.name.is_some()
    }

    /// Brings back the columns and the primary key, if someone has dropped them. A table that is gone
    /// is forgotten, so that it is created again if it is still needed.
    pub(super) async fn restore(&mut self) -> Result<()> {
        self.read().await?;
        let Some(name) = &self.name else { return Ok(()) };
        let existing = self.column_names().await?;
        if existing.is_empty() {
            for forget in [
                "DELETE FROM mirrored_fields WHERE machine = $1",
                "UPDATE mirrored_machines SET table_name = NULL WHERE machine = $1",
            ] {
                self.connection.execute(forget, &[&self.machine]).await?;
            }
            return self.read().await;
        }
        // The rows have no values for a new column yet, so it gets no constraint.
        let common = COMMON.into_iter().map(|(column, sql_type, _)| (column, sql_type));
        let typed = self.columns.iter().map(|column| (&*column.name, &*column.sql_type));
        for (column, sql_type) in common.chain(typed) {
            if !existing.iter().any(|it| it == column) {
                self.add(name, &format!("{} {sql_type}", quote(column))).await?;
            }
        }
        let key = "SELECT FROM pg_index WHERE indrelid = to_regclass($1) AND indisprimary";
        if self.connection.query(key, &[name]).await?.is_empty() {
            let delete_violations = format!(
                "DELETE FROM {name}
                 WHERE id IS NULL OR id IN (SELECT id FROM {name} GROUP BY id HAVING count(*) > 1)"
            );
            self.connection.batch_execute(&delete_violations).await?;
            self.add(name, "PRIMARY KEY (id)").await?;
        }
        Ok(())
    }

    /// Creates the table and the columns that instances of this version need, and returns those.
    pub(super) async fn prepare(&mut self, version: u64) -> Result<Arc<[Column]>> {
        if let Some(columns) = self.versions.get(&version) {
            return Ok(Arc::clone(columns));
        }
        let definition = match self.client.machine(&*self.machine).version(version).await {
            // The machine has been deleted since, and the feed will soon delete its instances.
            Err(error) if error.kind() == ErrorKind::NotFound => Value::Null,
            found => found?.definition,
        };
        let name = match self.name.clone() {
            Some(name) => name,
            None => self.create().await?,
        };
        let mut columns = Vec::new();
        for (field, declaration) in definition["context"].as_object().into_iter().flatten() {
            let sql_type = sql_type(declaration);
            let known =
                self.columns.iter().find(|it| it.field == *field && it.sql_type == sql_type);
            if let Some(column) = known {
                columns.push(column.clone());
            } else if self.columns.len() < MAX_TYPED_COLUMNS {
                let column = self.add_column(&name, field, sql_type).await?;
                self.columns.push(column.clone());
                columns.push(column);
            }
        }
        Ok(Arc::clone(self.versions.entry(version).or_insert(columns.into())))
    }

    /// Returns the quoted name.
    async fn create(&mut self) -> Result<String> {
        let name = identifier(&self.machine, "_instances");
        let columns =
            COMMON.map(|(name, sql_type, constraint)| format!("{name} {sql_type} {constraint}"));
        let create = format!("CREATE TABLE {} ({})", quote(&name), columns.join(", "));
        self.connection.batch_execute(&create).await?;
        let insert = "INSERT INTO mirrored_machines VALUES ($1, $2)
            ON CONFLICT (machine) DO UPDATE SET table_name = $2";
        self.connection.execute(insert, &[&self.machine, &name]).await?;
        Ok(self.name.insert(quote(&name)).clone())
    }

    /// This includes the system columns, such as `xmin`, and any that users have added.
    async fn column_names(&self) -> Result<Vec<String>> {
        let query = "SELECT attname::text FROM pg_attribute WHERE attrelid = to_regclass($1)";
        let rows = self.connection.query(query, &[&self.name]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    async fn add_column(&self, table: &str, field: &str, sql_type: &str) -> Result<Column> {
        let mut taken = self.column_names().await?;
        // A column that someone has dropped will come back.
        taken.extend(COMMON.map(|(name, ..)| name.to_owned()));
        taken.extend(self.columns.iter().map(|column| column.name.clone()));
        let suffixes = [String::new(), format!("_{sql_type}")].into_iter();
        let suffixes = suffixes.chain((2..).map(|number| format!("_{sql_type}_{number}")));
        let mut names = suffixes.map(|suffix| identifier(field, &suffix));
        let name = names.find(|name| !taken.contains(name)).unwrap_or_default();

        self.add(table, &format!("{} {sql_type}", quote(&name))).await?;
        let insert = "INSERT INTO mirrored_fields VALUES ($1, $2, $3, $4)";
        self.connection.execute(insert, &[&self.machine, &field, &sql_type, &name]).await?;
        Ok(Column { field: field.to_owned(), sql_type: sql_type.to_owned(), name })
    }

    /// Adds a column or a constraint.
    async fn add(&self, table: &str, definition: &str) -> Result<()> {
        let add = format!("{OUTWAIT_AUTOVACUUM}; ALTER TABLE {table} ADD {definition}");
        self.connection.batch_execute(&add).await
    }

    pub(super) async fn delete(&self, ids: Vec<&String>) -> Result<()> {
        if let Some(name) = &self.name
            && !ids.is_empty()
        {
            let delete = format!("DELETE FROM {name} WHERE id = ANY ($1)");
            self.connection.execute(&delete, &[&ids]).await?;
        }
        Ok(())
    }

    /// Returns the ids of the rows whose instances the cluster does not list.
    pub(super) async fn unlisted_ids(&self) -> Result<Vec<String>> {
        let Some(name) = &self.name else { return Ok(Vec::new()) };
        if self.connection.query(&format!("SELECT FROM {name} LIMIT 1"), &[]).await?.is_empty() {
            return Ok(Vec::new());
        }
        let list = self.client.list(self.machine.clone()).page_size(PAGE_LEN);
        let mut cursor = None;
        while let Some(page) = if_found(list.page(cursor).await)? {
            let ids: Vec<&String> = page.instances.iter().map(|instance| &instance.id).collect();
            self.connection.execute("INSERT INTO listed_ids SELECT unnest($1)", &[&ids]).await?;
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        // `OFFSET 0` makes the planner look each id up, although it assumes that `listed_ids` is
        // empty.
        let query = format!(
            "SELECT id::text FROM {name} AS instance WHERE id IS NOT NULL
                AND NOT EXISTS (SELECT FROM listed_ids WHERE id = instance.id OFFSET 0)"
        );
        let rows = self.connection.query(&query, &[]).await?;
        self.connection.batch_execute("DELETE FROM listed_ids").await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Writes the instances that the cluster lists.
    pub(super) async fn load(&mut self, new_rows: NewRows) -> Result<()> {
        if !self.exists() {
            return Ok(());
        }
        let list = self.client.list(self.machine.clone()).page_size(PAGE_LEN);
        let mut cursor = None;
        while let Some(page) = if_found(list.page(cursor).await)? {
            let mut rows = BTreeMap::new();
            for instance in page.instances {
                let row = InstanceRow {
                    state: instance.state,
                    revision: instance.revision,
                    version: instance.version,
                    created_ms: Some(instance.created_ms),
                    changed_ms: instance.changed_ms,
                    context: instance.context,
                    columns: self.prepare(instance.version).await?,
                };
                rows.insert(instance.id, Some(row));
            }
            self.write(&rows, new_rows).await?;
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Replaces or deletes instances whose versions have been prepared.
    pub(super) async fn write(
        &self,
        instances: &BTreeMap<String, Option<InstanceRow>>,
        new_rows: NewRows,
    ) -> Result<()> {
        let name = self.name.as_ref().context("no version of the machine has been prepared")?;
        let deleted: Vec<&String> =
            instances.iter().filter(|(_, row)| row.is_none()).map(|(id, _)| id).collect();
        self.delete(deleted).await?;
        let rows: Vec<Value> =
            instances.iter().filter_map(|(id, row)| Some(row.as_ref()?.to_json(id))).collect();
        let typed = self.columns.iter().map(|column| column.name.as_str());
        let replaced: Vec<String> = REPLACED.into_iter().chain(typed).map(quote).collect();
        let updates: Vec<String> =
            replaced.iter().map(|column| format!("{column} = excluded.{column}")).collect();
        let new_values: Vec<String> =
            replaced.iter().map(|column| format!("new.{column}")).collect();
        let new_values = new_values.join(", ");
        let inserts = new_rows == NewRows::Insert;
        let replaced = replaced.join(", ");
        let updates = updates.join(", ");
        // `NULL::name` could mean a built-in type, but none ends in `_instances`. Unchanged rows are
        // left out early, because `ON CONFLICT` locks even those that it does not update.
        let upsert = format!(
            "INSERT INTO {name} AS existing (id, created_at, {replaced})
             SELECT id, created_at, {replaced}
             FROM json_populate_recordset(NULL::{name}, $1::text::json) AS new
             WHERE coalesce((SELECT (created_at, {replaced}) IS DISTINCT FROM (new.created_at, {new_values})
                FROM {name} WHERE id = new.id), {inserts})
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

/// Returns `None` if the machine has been deleted.
fn if_found<T>(result: Result<T, ClientError>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => Ok(Some(result?)),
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

/// Whether PostgreSQL can convert a value. One that it cannot would make the table stale, and that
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
