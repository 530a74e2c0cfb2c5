//! Parses the setting `backup.url`.

use std::path::PathBuf;

use url::Url;

/// Why a text is no valid `backup.url`.
#[derive(Debug, thiserror::Error)]
#[error("invalid backup URL: {0}")]
pub(crate) struct InvalidUrl(pub(crate) String);

/// A checked `backup.url`.
pub(crate) enum Location {
    Directory(PathBuf),
    Bucket(Url),
}

impl Location {
    pub(crate) fn parse(text: &str) -> Result<Location, InvalidUrl> {
        let invalid = |reason: &str| InvalidUrl(reason.to_owned());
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
            "s3" | "gs" | "az" => Ok(Location::Bucket(url)),
            _ => Err(invalid("expected s3://BUCKET/PREFIX, gs://…, az://… or a directory")),
        }
    }
}
