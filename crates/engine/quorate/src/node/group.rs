//! Groups: several commands in one log entry, which keeps them in order (ADR 8).

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use quorate_replica::error::{CommandError, ProposeError, ReplyError};
use quorate_replica::request::{CommandKind, RequestId};
use quorate_replica::state_machine::{Codec, DecodeError, StateMachine};
use quorate_replica::wire::group::{self, MAX_GROUP_LEN};

use super::Node;
use super::propose::{Pending, Proposal, Proposed, encode_checked};

/// A validated and encoded command of the state machine `S`, for [`Node::submit_group`].
pub struct GroupCommand<S> {
    encoded: Bytes,
    required_level: u16,
    machine: PhantomData<fn() -> S>,
}

impl<S: StateMachine> GroupCommand<S> {
    /// Prepares `command`. With a `request_id`, it is applied once even if it is proposed again,
    /// alone or in any group.
    ///
    /// # Errors
    ///
    /// Returns [`ProposeError::InvalidCommand`] if [`StateMachine::check`] refuses the command, if
    /// it does not decode again, or if the request id is invalid.
    pub fn new(command: &S::Command, request_id: Option<&RequestId>) -> Result<Self, ProposeError> {
        let encoded = group::encode_command(request_id, &encode_checked::<S>(command)?);
        let encoded = encoded.map_err(CommandError::Decode)?;
        Ok(GroupCommand {
            encoded,
            required_level: S::required_level(command),
            machine: PhantomData,
        })
    }

    /// Returns the size of the command in a group, in bytes.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

impl<S> Clone for GroupCommand<S> {
    fn clone(&self) -> Self {
        GroupCommand { encoded: self.encoded.clone(), ..*self }
    }
}

impl<S> fmt::Debug for GroupCommand<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupCommand").field("bytes", &self.encoded.len()).finish()
    }
}

/// A future for the results of a group, one for each command. Returned by [`Node::submit_group`].
///
/// Like [`Pending`], it makes progress without being polled, and awaiting `&mut PendingGroup` is
/// cancel safe.
#[derive(Debug)]
#[must_use = "the proposal may still fail: await it to find out"]
pub struct PendingGroup<R> {
    pending: Pending<Bytes>,
    reply: PhantomData<fn() -> R>,
}

impl<R: Codec> Future for PendingGroup<R> {
    type Output = Result<Proposed<Vec<Result<R, ProposeError>>>, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let invalid = |error| ProposeError::InvalidReply(ReplyError::Decode(error));
        Pin::new(&mut self.pending).poll(context).map(|proposed| {
            let Proposed { reply, index, steps } = proposed?;
            let results = group::decode_results(&reply).map_err(invalid)?.into_iter();
            let reply = results.map(|result| R::decode(&result?).map_err(invalid)).collect();
            Ok(Proposed { reply, index, steps })
        })
    }
}

/// # Groups
impl<S: StateMachine> Node<S> {
    /// Queues up to [`MAX_GROUP_LEN`] commands that are applied one after the other, in order.
    ///
    /// The commands share one log entry, so no leader change or retry can reorder them, and they
    /// cost much less than separate proposals. `apply` is called for each with the same
    /// [`Context::entry`](crate::Context::entry), and they share the options of `proposal`. A group
    /// is not a transaction: each command has its own result, whatever the results before it.
    /// The group needs the highest [`required_level`](StateMachine::required_level) of its commands.
    ///
    /// A group ends early if the state machine reports that its
    /// [entry is full](StateMachine::is_entry_full), or, with `Digest::Replies`, once the replies
    /// reach 256 KiB; without that digest, replies beyond 1 MiB become errors. The remaining
    /// commands then have the result [`ProposeError::EntryFull`]; submit them again in a new group.
    /// The first command is always applied, so this makes progress.
    ///
    /// # Errors
    ///
    /// Same as [`submit`](Self::submit). Also fails if the group has too many commands, or their
    /// [sizes](GroupCommand::bytes) together exceed
    /// [`Config::max_command_bytes`](crate::Config::max_command_bytes).
    ///
    /// # Examples
    ///
    /// ```
    /// use quorate::group::GroupCommand;
    /// use quorate::{Proposal, RequestId};
    ///
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// let key = RequestId::Key("deposit-17".into());
    /// let commands = vec![
    ///     GroupCommand::new(&5, Some(&key))?,
    ///     GroupCommand::new(&2, None)?,
    ///     // A retry, which gets the first reply.
    ///     GroupCommand::new(&5, Some(&key))?,
    /// ];
    /// let results = node.submit_group(Proposal::new(commands))?.await?.reply;
    /// assert_eq!(results, [Ok(5), Ok(7), Ok(5)]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn submit_group(
        &self,
        proposal: Proposal<Vec<GroupCommand<S>>>,
    ) -> Result<PendingGroup<S::Reply>, ProposeError> {
        let commands = &proposal.command;
        if commands.len() > MAX_GROUP_LEN {
            let message = format!("a group has at most {MAX_GROUP_LEN} commands");
            return Err(CommandError::Decode(DecodeError::new(message)).into());
        }
        let mut body = Vec::with_capacity(commands.iter().map(GroupCommand::bytes).sum());
        commands.iter().for_each(|command| body.extend_from_slice(&command.encoded));
        let level = commands.iter().map(|command| command.required_level).max().unwrap_or(0);
        let pending = self.submit_encoded(CommandKind::Group, body.into(), level, proposal)?;
        Ok(PendingGroup { pending, reply: PhantomData })
    }
}
