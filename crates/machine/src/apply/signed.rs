//! `Signed`: verifies a signed proposal, rejects replayed and expired ones, and applies the rest.

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::reject;
use crate::command::ProposeCommand;
use crate::command::reason::Reason;
use crate::command::reply::Reply;
use crate::command::signed::{SignatureError, SignedProposal, SignedRecord, Statement};
use crate::registry::Registry;
use crate::store::instance::{RecordMeta, RequestDetails};

impl Registry {
    /// Applies a signed proposal. A proposal with an invalid signature is not recorded in the
    /// history: otherwise anyone could fill the history.
    pub(crate) fn propose_signed(
        &mut self,
        context: &Context,
        signed: SignedProposal,
        meter: &Meter,
    ) -> Reply {
        let statement = match signed.parse() {
            Ok(statement) => statement,
            Err(error) => return reject(context, "", Reason::invalid(&error), None),
        };
        let public_key = match self.authenticate(context, &signed, &statement) {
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
        let signed = Some(SignedRecord { proposal: signed, public_key });
        let Statement { by, mut proposal, .. } = statement;
        proposal.roles = Some(self.principals.roles(&by, &proposal.machine));
        let context = &context.clone().with_actor(Some(by));
        let meta = |_| {
            RecordMeta::with(
                context,
                RequestDetails { signed: signed.map(Box::new), ..RequestDetails::default() },
            )
        };
        self.propose(context, proposal, meta, meter)
    }

    fn authenticate(
        &self,
        context: &Context,
        signed: &SignedProposal,
        statement: &Statement,
    ) -> Result<[u8; 32], SignatureError> {
        let public_key = signed.verify(statement, &self.principals)?;
        if context.request_id.as_ref() != Some(&statement.request_id()) {
            return Err(SignatureError::OtherRequest);
        }
        // The cluster keeps only a limited number of replies for retries, so also search the
        // history to detect a replayed proposal.
        let ProposeCommand { machine, id, .. } = &statement.proposal;
        let instance = self
            .machines
            .get(machine.as_str())
            .and_then(|machine| machine.instances.get(id.as_str()));
        if instance.is_some_and(|instance| instance.has_signed(&signed.text)) {
            return Err(SignatureError::Repeated);
        }
        if context.timestamp_ms > statement.until_ms {
            return Err(SignatureError::Expired);
        }
        Ok(public_key)
    }
}
