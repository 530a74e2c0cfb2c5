//! Whose archive a location holds.

use quorate::ClusterId;

use super::Archive;
use super::names::{BaseName, DISPUTED, HEAD, Name, OWNER, PartName, PurgesName, SegmentName};
use super::objects::{Objects, if_intact, seal, unseal};
use crate::backup::{ArchiveError, Result};
use crate::config::Location;
use crate::integration::Integrations;

impl Archive {
    /// Starts a new archive for `cluster` at `url`, which has a form that [`open`](Self::open) accepts.
    /// A cluster does this by itself, except where it has had an archive before. Nothing changes if
    /// that archive is still there.
    ///
    /// # Errors
    /// [`ArchiveError::NotEmpty`] or [`ArchiveError::OtherCluster`] if the location is in use, or if
    /// the store fails.
    pub async fn init(url: &str, cluster: ClusterId, integrations: Integrations) -> Result<()> {
        Location::parse(url)?.create()?;
        Objects { archive: Archive::open(url, integrations)?, cluster }.claim().await
    }

    /// Returns the first intact object among the marker, the bases and the end mark, and the cluster that
    /// it names. The end mark counts only beside a damaged marker, because a leader may just have written
    /// it where a share is not mounted.
    pub(super) async fn find_owner(&self) -> Result<Option<(String, ClusterId)>> {
        let marker = self.get(OWNER).await?;
        let mut failure = match marker.as_ref().map(|marker| unseal(OWNER, marker)) {
            Some(Ok((cluster, _))) => return Ok(Some((OWNER.to_owned(), cluster))),
            Some(Err(error)) if !error.is_damage() => Some(error),
            Some(Err(_)) | None => None,
        };
        for base in self.names::<_, BaseName>().await?.into_keys() {
            match self.writer_of(&base.name()).await {
                Ok(Some(cluster)) => return Ok(Some((base.name(), cluster))),
                other => failure = failure.or(other.err()),
            }
        }
        match self.writer_of(HEAD).await {
            Ok(Some(cluster)) if marker.is_some() => Ok(Some((HEAD.to_owned(), cluster))),
            // All formats have the same frame and an end mark, so an older archive receives a clear
            // error.
            other => failure.or(other.err()).map_or(Ok(None), Err),
        }
    }

    async fn writer_of(&self, name: &str) -> Result<Option<ClusterId>> {
        let Some(object) = self.get(name).await? else { return Ok(None) };
        if_intact(unseal(name, &object).map(|(cluster, _)| cluster))
    }
}

impl Objects {
    /// Checks that the location holds this cluster's archive, and repairs the marker if only another
    /// object proves that.
    pub(in crate::backup) async fn check_owner(&self) -> Result<()> {
        let (object, found) = self.archive.find_owner().await?.ok_or(ArchiveError::Vanished)?;
        if found != self.cluster {
            return Err(ArchiveError::OtherCluster { object, found, expected: self.cluster });
        }
        if object != OWNER {
            tracing::warn!("the marker of the backup is missing or damaged, and is written again");
            self.write_body(OWNER, &[]).await?;
        }
        Ok(())
    }

    /// Like [`check_owner`](Self::check_owner), but accepts an empty location.
    pub(in crate::backup) async fn claim(&self) -> Result<()> {
        match self.check_owner().await {
            Err(ArchiveError::Vanished) => {}
            result => return result,
        }
        // A location that was emptied during an upload can hold leftovers of this cluster.
        if let Some(name) = self.archive.find(|name| !is_archive_name(name)).await? {
            return Err(ArchiveError::NotEmpty(name));
        }
        if let Some(name) = self.archive.find(|_| true).await?
            && self.archive.writer_of(&name).await? != Some(self.cluster)
        {
            return Err(ArchiveError::NotEmpty(name));
        }
        if self.archive.get(OWNER).await?.is_some_and(|marker| unseal(OWNER, &marker).is_err()) {
            self.archive.delete(vec![OWNER.to_owned()]).await?;
        }
        self.archive.put_if_absent(OWNER, seal(OWNER, self.cluster, &[])).await?;
        self.check_owner().await
    }
}

pub(super) fn is_archive_name(name: &str) -> bool {
    [OWNER, HEAD, DISPUTED].contains(&name)
        || BaseName::parse(name).is_some()
        || PartName::parse(name).is_some()
        || SegmentName::parse(name).is_some()
        || PurgesName::parse(name).is_some()
}
