//! Notices that the instances of an earlier import have been deleted. The cluster replays its
//! replies to that import all the same, so a repeated one would report rows that are not there.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use quorate_api::status_codes::Exit;
use quorate_client::ClientError;

use crate::error::CliError;
use crate::import::session::Session;
use crate::output::stderr::warn;

const MAX_SAMPLE_LEN: usize = 32;

/// A sample of the ids whose creation an earlier import has sent: those with the lowest hashes.
#[derive(Default, Debug)]
pub(crate) struct EarlierInstances(BTreeSet<(u64, String)>);

impl EarlierInstances {
    pub(crate) fn insert(&mut self, id: &str) {
        self.0.insert((BuildHasherDefault::<DefaultHasher>::default().hash_one(id), id.to_owned()));
        if self.0.len() > MAX_SAMPLE_LEN {
            self.0.pop_last();
        }
    }

    /// Fails if all instances of the sample are gone. If only some are, which `retain` can cause in
    /// any resumed import, it warns.
    pub(crate) async fn check(&self, session: &Session, attempt: u32) -> Result<(), CliError> {
        let machine = &session.machine;
        let mut missing = Vec::new();
        for (_, id) in &self.0 {
            match session.client.get(machine, id).await {
                Ok(_) => {}
                Err(ClientError::Refused { status: 404, .. }) => missing.push(id),
                Err(error) => {
                    warn(&format!("cannot check the instances of an earlier import: {error}"));
                    return Ok(());
                }
            }
        }
        let Some(id) = missing.first() else { return Ok(()) };
        let what = format!(
            "this file was sent before, and instances such as {machine}/{id} no longer exist; \
             they were not created again"
        );
        let hint = format!(
            "to send all rows again, pass --attempt {}; the events of a log are then also \
             proposed again to the instances that still exist",
            u64::from(attempt) + 1
        );
        if missing.len() == self.0.len() {
            return Err(CliError::new(Exit::Error, what).hint(hint));
        }
        warn(&format!("{what}; {hint}"));
        Ok(())
    }
}
