//! Access control: principals with their roles and keys, and the proposals that they sign.
//!
//! | key | value |
//! |---|---|
//! | `SIGNATURE` expiry time, hash of the text | the cluster id in a signed text that was applied |

mod principals;
mod replay;
mod signed;

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

pub use self::principals::{
    AccessChange, MAX_GRANTS, Principal, Principals, PublicKey, Requester, principal_of,
};
use self::replay::UsedSignatures;
pub use self::signed::{MAX_SIGNED_BYTES, SignedProposal, Statement, verify_signature};
use crate::error::{Applied, Reason, Rejected, SignatureError};
use crate::instance::Database;
use crate::storage::Storage;
use crate::storage::audit::Audit;

/// The in-memory state of access control: principals and replay protection. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) principals: Principals,
    used_signatures: UsedSignatures,
}

/// A signed proposal that has passed the signature and replay checks.
pub(crate) struct Authenticated {
    /// The parsed content of the signed text, with the signer's roles set in its proposal.
    pub(crate) statement: Statement,
    pub(crate) public_key: [u8; 32],
}

impl Access {
    /// Verifies the signature of a proposal, and checks that the proposal is not a replay.
    ///
    /// These rejections stay out of the instance's history, so that no caller can flood it.
    pub(crate) fn authenticate(
        &self,
        db: &Database,
        entry: &Context,
        signed: &SignedProposal,
    ) -> Applied<Authenticated> {
        let mut statement =
            signed.parse().map_err(|error| Rejected::new(entry, "", Reason::invalid(&error)))?;
        let verify = || {
            let public_key = signed.verify(&statement, &self.principals, db.log_ms())?;
            if entry.request_id.as_ref() != Some(&statement.request_id()) {
                return Err(SignatureError::OtherRequest);
            }
            self.used_signatures.check(db, &signed.text, &statement)?;
            Ok(public_key)
        };
        let public_key = verify().map_err(|error| {
            Rejected::new(entry, &statement.proposal.machine, Reason::Signature(error))
        })?;
        let proposal = &mut statement.proposal;
        proposal.roles = Some(self.principals.roles(&statement.by, &proposal.machine));
        Ok(Authenticated { statement, public_key })
    }

    /// Records that a signed text was applied, so that it cannot be replayed.
    pub(crate) fn use_signature(&mut self, db: &mut Database, text: &str, statement: &Statement) {
        self.used_signatures.insert(db, text, statement);
    }

    /// Deletes a batch of expired signatures, which replay detection no longer needs.
    pub(crate) fn expire_signatures(&mut self, db: &mut Database, meter: &Meter) {
        self.used_signatures.expire(db, meter);
    }

    pub(crate) fn audit(&self, storage: &Storage, audit: &mut Audit) {
        self.used_signatures.audit(storage, audit);
    }
}
