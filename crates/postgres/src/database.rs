//! Connections to PostgreSQL, the schema, and the locks.
//!
//! The mirror and the outbox each hold an advisory lock, on the same connection through which they
//! write. A copy that has lost its lock has therefore also lost the means to change anything.

use std::ops::Deref;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;
use xxhash_rust::xxh3::xxh3_64;

/// PostgreSQL ends a session that is silent for this long, which frees the lock of a copy that hangs.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_INTERVAL: Duration = Duration::from_millis(500);
/// PostgreSQL silently cuts longer identifiers.
const MAX_IDENTIFIER_BYTES: usize = 63;

pub(crate) struct Database {
    config: Config,
    tls: MakeRustlsConnect,
    schema: String,
}

/// A connection, with the schema on its search path. Dropping it rolls an open transaction back, and
/// frees its lock.
pub(crate) struct Connection {
    client: Client,
    schema: String,
    /// Why the connection has ended.
    end: watch::Receiver<Option<String>>,
    driver: AbortHandle,
}

impl Database {
    pub(crate) fn new(url: &str, ca: Option<&Path>, schema: &str) -> Result<Database> {
        ensure!(
            (1..=MAX_IDENTIFIER_BYTES).contains(&schema.len()),
            "--schema must have 1 to 63 bytes"
        );
        // tokio-postgres 0.7 does not know these modes of libpq. With us, TLS is always verified.
        let url = url.replace("sslmode=verify-full", "sslmode=require");
        let url = url.replace("sslmode=verify-ca", "sslmode=require");
        ensure!(
            !url.contains("sslrootcert="),
            "pass the CA with --database-ca instead of sslrootcert"
        );
        let mut config: Config = url.parse().context("invalid database URL")?;
        if config.get_application_name().is_none() {
            config.application_name("quorate-postgres");
        }
        // Without these, it would take two hours to notice that the database's host has gone.
        config.keepalives_idle(Duration::from_secs(10)).keepalives_interval(Duration::from_secs(5));
        config.keepalives_retries(4).tcp_user_timeout(IDLE_TIMEOUT);
        Ok(Database { config, tls: tls(ca)?, schema: schema.to_owned() })
    }

    /// Connects, and creates the tables if they are missing.
    pub(crate) async fn connect(&self) -> Result<Connection> {
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, self.config.connect(self.tls.clone())).await;
        let (client, connection) =
            connected.context("PostgreSQL does not respond")?.map_err(explain)?;
        let (ended, end) = watch::channel(None);
        let connection = tokio::spawn(async move {
            let cause = connection.await.err().map(|error| format!("{:#}", anyhow!(error)));
            ended.send_replace(Some(cause.unwrap_or_default()));
        });
        let connection = Connection {
            client,
            schema: self.schema.clone(),
            end,
            driver: connection.abort_handle(),
        };
        connection.configure().await?;
        connection
            .create_tables()
            .await
            .context("cannot create the tables, which needs USAGE and CREATE on the schema")?;
        Ok(connection)
    }
}

fn tls(ca: Option<&Path>) -> Result<MakeRustlsConnect> {
    let certificates = match ca {
        Some(path) => CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .with_context(|| format!("cannot read {}", path.display()))?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    quorate_tls::install_default_provider();
    let provider = CryptoProvider::get_default().context("rustls has no cryptography")?;
    let config = rustls::ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?;
    Ok(MakeRustlsConnect::new(config.with_root_certificates(roots).with_no_client_auth()))
}

fn explain(error: tokio_postgres::Error) -> anyhow::Error {
    let error = anyhow!(error);
    if format!("{error:#}").contains("UnknownIssuer") {
        let hint = "pass its CA with --database-ca, or add sslmode=disable to the URL";
        return error.context(format!("cannot verify PostgreSQL's certificate; {hint}"));
    }
    error.context("cannot connect to PostgreSQL")
}

impl Connection {
    async fn configure(&self) -> Result<()> {
        let query =
            "SELECT current_setting('server_version_num')::int, current_setting('server_encoding')";
        let row = self.query_one(query, &[]).await?;
        ensure!(row.get::<_, i32>(0) >= 150_000, "PostgreSQL 15 or later is required");
        ensure!(row.get::<_, &str>(1) == "UTF8", "the database must have the encoding UTF8");
        let schema = quote(&self.schema);
        let idle_ms = IDLE_TIMEOUT.as_millis();
        // The time of a first attempt must be durable before its row is sent. And statistics lag
        // behind a table that grows as fast as these, so a plan must not be kept.
        let settings = format!(
            "SET search_path = {schema};
             SET idle_session_timeout = {idle_ms};
             SET idle_in_transaction_session_timeout = {idle_ms};
             SET default_transaction_isolation = 'read committed';
             SET synchronous_commit = on;
             SET plan_cache_mode = force_custom_plan;
             SET jit = off"
        );
        Ok(self.batch_execute(&settings).await?)
    }

    /// Checks first, because `IF NOT EXISTS` would need the right to create even if nothing is missing.
    async fn create_tables(&self) -> Result<()> {
        self.batch_execute("BEGIN").await?;
        self.execute("SELECT pg_advisory_xact_lock($1)", &[&self.lock_id("schema")]).await?;
        let query =
            "SELECT to_regnamespace($1::text) IS NULL, to_regclass('mirrored_fields') IS NULL";
        let missing = self.query_one(query, &[&quote(&self.schema)]).await?;
        if missing.get(0) {
            self.batch_execute(&format!("CREATE SCHEMA {}", quote(&self.schema))).await?;
        }
        if missing.get(1) {
            self.batch_execute(include_str!("schema.sql")).await?;
        }
        Ok(self.batch_execute("COMMIT").await?)
    }

    /// Waits for the lock of `part`. Calls `on_busy` whenever another copy turns out to hold it.
    pub(crate) async fn lock(&self, part: &str, on_busy: impl Fn()) -> Result<()> {
        // A statement that waited for the lock would keep VACUUM from removing any row.
        let id = self.lock_id(part);
        while !self.query_one("SELECT pg_try_advisory_lock($1)", &[&id]).await?.get::<_, bool>(0) {
            on_busy();
            tokio::time::sleep(LOCK_INTERVAL).await;
        }
        Ok(())
    }

    fn lock_id(&self, part: &str) -> i64 {
        xxh3_64(format!("quorate {part} {}", self.schema).as_bytes()).cast_signed()
    }

    /// Waits until the connection has ended.
    pub(crate) async fn closed(&self) -> anyhow::Error {
        let mut end = self.end.clone();
        let cause = end.wait_for(Option::is_some).await.ok().and_then(|cause| cause.clone());
        anyhow!("the connection to PostgreSQL has ended: {}", cause.unwrap_or_default())
    }
}

impl Deref for Connection {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Quotes an identifier.
pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Joins a name and a suffix. If they are too long for PostgreSQL, a hash replaces the end of the name.
pub(crate) fn identifier(name: &str, suffix: &str) -> String {
    if name.len() + suffix.len() <= MAX_IDENTIFIER_BYTES {
        return format!("{name}{suffix}");
    }
    let end = format!("_{:08x}{suffix}", xxh3_64(name.as_bytes()) >> 32);
    let fitting = name
        .char_indices()
        .take_while(|(at, c)| at + c.len_utf8() + end.len() <= MAX_IDENTIFIER_BYTES);
    fitting.map(|(_, c)| c).chain(end.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_stay_distinct() {
        assert_eq!(identifier("order", "_instances"), "order_instances");
        let [a, b] = ["a", "b"].map(|last| identifier(&("m".repeat(63) + last), "_instances"));
        assert!(a != b && a.len() == MAX_IDENTIFIER_BYTES && a.ends_with("_instances"), "{a} {b}");
    }

    #[test]
    fn a_url_may_ask_for_verified_tls_and_an_error_does_not_repeat_it() {
        assert!(
            Database::new("postgres://ann@db/shop?sslmode=verify-full", None, "quorate").is_ok()
        );
        let error =
            Database::new("postgres://ann:s3cret@db:x/shop", None, "quorate").err().unwrap();
        assert!(!format!("{error:#}").contains("s3cret"), "{error:#}");
    }
}
