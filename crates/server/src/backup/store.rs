//! Connects to an object store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use url::Url;

use super::{ArchiveError, Result};

/// How often a tool repeats a failed request. A server repeats whole rounds of uploads instead.
const TOOL_RETRIES: usize = 5;

/// The continuous backup of one cluster.
///
/// ```no_run
/// use quorate::recovery::RestoreOptions;
/// use quorate_server::{Archive, RestorePoint};
///
/// # async fn run() -> Result<(), quorate_server::ArchiveError> {
/// let archive = Archive::open("s3://backups/orders")?;
/// let before_the_mistake = RestorePoint::Time(1_798_596_000_000);
/// let restored = archive.restore(before_the_mistake, "data", RestoreOptions::default()).await?;
/// println!("restored up to index {}", restored.index);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Archive {
    store: Arc<dyn ObjectStore>,
}

/// A checked `backup.url`.
pub(crate) enum Location {
    Directory(PathBuf),
    S3(Url),
    Google(Url),
    Azure(Url),
}

impl Location {
    pub(crate) fn parse(text: &str) -> Result<Location> {
        let invalid = |reason: &str| ArchiveError::InvalidUrl(reason.to_owned());
        if !text.contains("://") {
            return Ok(Location::Directory(text.into()));
        }
        // The messages do not quote the URL, because it may contain a secret.
        let url = Url::parse(text).map_err(|error| invalid(&error.to_string()))?;
        if url.authority().contains('@') || url.query().is_some() || url.fragment().is_some() {
            return Err(invalid(
                "it must not have credentials or a query; set them in the environment, such as AWS_ACCESS_KEY_ID",
            ));
        }
        match url.scheme() {
            "file" => (url.to_file_path().map(Location::Directory))
                .map_err(|()| invalid("a file URL needs an absolute path, as in file:///backups")),
            _ if url.host_str().is_none_or(str::is_empty) => Err(invalid("it names no bucket")),
            "s3" => Ok(Location::S3(url)),
            "gs" => Ok(Location::Google(url)),
            "az" => Ok(Location::Azure(url)),
            _ => Err(invalid("expected s3://BUCKET/PREFIX, gs://…, az://… or a directory")),
        }
    }
}

impl Archive {
    /// Opens the archive at `url`: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`,
    /// `az://CONTAINER/PREFIX`, or a directory. Credentials and endpoints come from the environment
    /// variables of the provider, such as `AWS_ACCESS_KEY_ID` and `AWS_ENDPOINT_URL`.
    ///
    /// # Errors
    /// Fails if the URL or those variables are invalid, or if the directory does not exist.
    pub fn open(url: &str) -> Result<Archive> {
        Archive::connect(Location::parse(url)?, TOOL_RETRIES)
    }

    /// Like [`open`](Self::open), but creates a directory.
    pub(super) fn create(url: &str) -> Result<Archive> {
        let location = Location::parse(url)?;
        if let Location::Directory(path) = &location {
            std::fs::create_dir_all(path).map_err(|error| {
                ArchiveError::Store(format!("cannot create {}: {error}", path.display()))
            })?;
        }
        Archive::connect(location, 0)
    }

    fn connect(location: Location, max_retries: usize) -> Result<Archive> {
        quorate_tls::install_default_provider();
        let retry_timeout = Duration::from_secs(60);
        let retry = RetryConfig { max_retries, retry_timeout, ..RetryConfig::default() };
        match location {
            Location::Directory(path) => {
                let store = LocalFileSystem::new_with_prefix(path)?.with_fsync(true);
                Ok(Archive { store: Arc::new(store) })
            }
            Location::S3(url) => {
                let builder = AmazonS3Builder::from_env().with_url(url.as_str());
                Archive::under(builder.with_retry(retry).build()?, &url)
            }
            Location::Google(url) => {
                let builder = GoogleCloudStorageBuilder::from_env().with_url(url.as_str());
                Archive::under(builder.with_retry(retry).build()?, &url)
            }
            Location::Azure(url) => {
                let builder = MicrosoftAzureBuilder::from_env().with_url(url.as_str());
                Archive::under(builder.with_retry(retry).build()?, &url)
            }
        }
    }

    fn under(bucket: impl ObjectStore, url: &Url) -> Result<Archive> {
        let prefix = Path::from_url_path(url.path())
            .map_err(|error| ArchiveError::InvalidUrl(error.to_string()))?;
        Ok(Archive { store: Arc::new(PrefixStore::new(bucket, prefix)) })
    }

    /// Reads an object. `None` if it does not exist.
    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>> {
        match self.store.get(&name.into()).await {
            Ok(object) => Ok(Some(object.bytes().await?)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads an object that another one refers to.
    pub(super) async fn get_existing(&self, name: &str) -> Result<Bytes> {
        self.get(name).await?.ok_or_else(|| ArchiveError::Incomplete(format!("{name} is")))
    }

    /// Writes an object, atomically and durably.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.store.put(&name.into(), bytes.into()).await?;
        Ok(())
    }

    /// Returns the names and the sizes of the objects in a directory, in any order.
    pub(super) async fn list_directory(&self, directory: &str) -> Result<Vec<(String, u64)>> {
        let objects = self.store.list(Some(&directory.into()));
        Ok(objects.map_ok(|object| (object.location.into(), object.size)).try_collect().await?)
    }

    pub(super) async fn delete(&self, names: Vec<String>) -> Result<()> {
        let paths = stream::iter(names).map(|name| Ok(name.into()));
        let mut results = self.store.delete_stream(paths.boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// The `Debug` of a store would show its access key.
impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}

impl From<object_store::Error> for ArchiveError {
    fn from(error: object_store::Error) -> ArchiveError {
        let mut message = error.to_string();
        // Only the innermost error says why a connection has failed.
        let causes = std::iter::successors(std::error::Error::source(&error), |it| it.source());
        if let Some(cause) = causes.last().map(ToString::to_string)
            && !message.contains(&cause)
        {
            message = format!("{message}: {cause}");
        }
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        ArchiveError::Store(without_secrets(&message, variables))
    }
}

/// Removes what may be a credential from the message of an object store. The XML body of an error
/// can repeat the access key and the signed request, and a query can hold a signature.
fn without_secrets(message: &str, variables: impl Iterator<Item = (String, String)>) -> String {
    let (text, body) = message.split_once('<').unwrap_or((message, ""));
    let code = body.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
    let words = text.split_whitespace().map(|word| word.split_once('?').map_or(word, |it| it.0));
    let mut text = words.chain(code.map(|(code, _)| code)).collect::<Vec<_>>().join(" ");
    for (name, value) in variables {
        let is_of_store = ["AWS_", "AZURE_", "GOOGLE_"].iter().any(|it| name.starts_with(it));
        let is_secret = ["KEY", "SECRET", "TOKEN"].iter().any(|it| name.contains(it));
        // Masking a short value, such as that of a development server, would garble the message.
        if is_of_store && is_secret && value.len() >= 8 {
            text = text.replace(&value, "***");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{Location, without_secrets};

    #[test]
    fn a_message_keeps_its_cause_and_loses_its_credentials() {
        let message = "PUT https://host/head?sig=abc failed for hunter2hunter2: 403 Forbidden: \
            <?xml?><Error><Code>InvalidAccessKeyId</Code><AWSAccessKeyId>AKIA</AWSAccessKeyId>";
        let variables = [("AWS_SECRET_ACCESS_KEY", "hunter2hunter2"), ("AWS_ACCESS_KEY_ID", "a")];
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        assert_eq!(
            without_secrets(message, variables),
            "PUT https://host/head failed for ***: 403 Forbidden: InvalidAccessKeyId"
        );
    }

    #[test]
    fn a_url_with_credentials_is_refused_without_quoting_it() {
        for url in ["s3://key:hunter2@bucket/a", "az://c/a?sig=hunter2", "ftp://hunter2", "s3://"] {
            let error = Location::parse(url).err().expect(url).to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
