//! Connects to the object store that a URL names.

use std::error::Error;
use std::io;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;

use crate::backup::{ArchiveError, Result};
use crate::config::{InvalidUrl, Location};
use crate::integration::ConnectToBucket;

impl From<InvalidUrl> for ArchiveError {
    fn from(InvalidUrl(reason): InvalidUrl) -> ArchiveError {
        ArchiveError::InvalidUrl(reason)
    }
}

impl Location {
    /// Whether this is a directory that does not exist.
    pub(in crate::backup) fn is_absent(&self) -> bool {
        matches!(self, Location::Directory(path) if path.try_exists().is_ok_and(|exists| !exists))
    }

    /// Creates the directory, if this is one.
    pub(in crate::backup) fn create(&self) -> Result<()> {
        let Location::Directory(path) = self else { return Ok(()) };
        std::fs::create_dir_all(path).map_err(|error| {
            let advice = sandbox_advice(&error);
            ArchiveError::Store(format!("cannot create {}: {error}{advice}", path.display()))
        })
    }

    pub(in crate::backup) fn connect(
        &self,
        cloud_storage: Option<ConnectToBucket>,
        max_retries: usize,
    ) -> Result<Arc<dyn ObjectStore>> {
        match self {
            Location::Directory(path) => {
                Ok(Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true)))
            }
            Location::Bucket(url) => {
                let connect = cloud_storage.ok_or(ArchiveError::MissingIntegration)?;
                let prefix = Path::from_url_path(url.path())
                    .map_err(|error| ArchiveError::InvalidUrl(error.to_string()))?;
                Ok(Arc::new(PrefixStore::new(connect(url, max_retries)?, prefix)))
            }
        }
    }
}

impl From<object_store::Error> for ArchiveError {
    fn from(error: object_store::Error) -> ArchiveError {
        let mut message = error.to_string();
        // Only the innermost error says why a connection has failed.
        let causes = std::iter::successors(error.source(), |&it| it.source());
        if let Some(cause) = causes.last().map(ToString::to_string)
            && !message.contains(&cause)
        {
            message = format!("{message}: {cause}");
        }
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        ArchiveError::Store(without_secrets(&message, variables) + sandbox_advice(&error))
    }
}

/// Returns what to append to the message of `error`. A directory that is read-only for the node
/// usually looks writable to its operator, who is outside the sandbox.
fn sandbox_advice(error: &(dyn Error + 'static)) -> &'static str {
    let is_read_only = std::iter::successors(Some(error), |&cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ReadOnlyFilesystem);
    if is_read_only {
        "; under systemd, add the directory to ReadWritePaths with `systemctl edit quorate`, and in \
         a container, mount a volume there"
    } else {
        ""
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
    use std::io::ErrorKind;

    use super::{ArchiveError, Location, without_secrets};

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
    fn a_read_only_directory_points_to_the_sandbox() {
        let message = |kind: ErrorKind| {
            let source = Box::new(std::io::Error::from(kind));
            ArchiveError::from(object_store::Error::Generic { store: "local", source }).to_string()
        };
        assert!(message(ErrorKind::ReadOnlyFilesystem).contains("ReadWritePaths"));
        assert!(!message(ErrorKind::StorageFull).contains("ReadWritePaths"));
    }

    #[test]
    fn a_url_with_credentials_is_refused_without_quoting_it() {
        for url in ["s3://key:hunter2@bucket/a", "az://c/a?sig=hunter2", "ftp://hunter2", "s3://"] {
            let error = Location::parse(url).err().expect(url).to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
