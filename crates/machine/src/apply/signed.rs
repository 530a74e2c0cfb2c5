//! `Signed`: verifies a signed proposal, rejects replayed and expired ones, and applies the rest.

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::propose::Source;
use crate::apply::reject;
use crate::command::reason::Reason;
use crate::command::reply::Reply;
use crate::command::signed::{SignatureError, SignedProposal, Statement};
use crate::registry::Registry;
use crate::store::event::Signature;

impl Registry {
    /// Applies a signed proposal. A proposal with an invalid signature is not recorded in the
    /// history: otherwise anyone could fill the history.
    pub(crate) fn propose_signed(
        &mut self,
        context: &Context,
        signed: &SignedProposal,
        meter: &Meter,
    ) -> Reply {
        let statement = match signed.parse() {
            Ok(statement) => statement,
            Err(error) => return reject(context, "", Reason::invalid(&error), None),
        };
        let public_key = match self.authenticate(context, signed, &statement) {
            Ok(public_key) => public_key,
            Err(error) => {
                return reject(
                    context,
                    &statement.proposal.machine,
                    Reason::Signature(error),
                    None,
                );
            }
        };
        let Statement { by, cluster, mut proposal, until_ms, .. } = statement;
        self.view.remember_signature(&signed.text, &cluster, until_ms);
        proposal.roles = Some(self.head.principals.roles(&by, &proposal.machine));
        let signed =
            Signature { text: &signed.text, signature: &signed.signature, public_key: &public_key };
        self.propose_alone(
            &context.clone().with_actor(Some(by)),
            &proposal,
            Source::Signed(signed),
            meter,
        )
    }

    fn authenticate(
        &self,
        context: &Context,
        signed: &SignedProposal,
        statement: &Statement,
    ) -> Result<[u8; 32], SignatureError> {
        let public_key = signed.verify(statement, &self.head.principals)?;
        if context.request_id.as_ref() != Some(&statement.request_id()) {
            return Err(SignatureError::OtherRequest);
        }
        if self.knows_signature(&signed.text, statement.until_ms) {
            return Err(SignatureError::Repeated);
        }
        if context.timestamp_ms > statement.until_ms {
            return Err(SignatureError::Expired);
        }
        if self.may_have_forgotten_signature(&statement.cluster, statement.until_ms) {
            return Err(SignatureError::ExpiredBeforeReset);
        }
        Ok(public_key)
    }
}
