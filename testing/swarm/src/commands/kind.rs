//! The kinds of commands.

use quorate_machine::task::{Action, Operation};
use quorate_machine::{
    AccessChange, BulkAction, ClockCommand, Command, ImportCommand, RepairAction, Trigger,
};
use strum::VariantArray;

/// A variant of [`Command`], or of an enum inside it.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
#[expect(missing_docs, reason = "`Kind::of` defines each variant")]
pub enum Kind {
    Define,
    Drop,
    Migrate,
    Create,
    ProposeEvent,
    ProposeState,
    Force,
    Signed,
    ImportInstance,
    ImportRecords,
    Append,
    AppendWithLease,
    Transact,
    Delete,
    Purge,
    Abandon,
    BulkPropose,
    BulkDelete,
    BulkPurge,
    Poll,
    ReportComplete,
    ReportFail,
    ReportRelease,
    Renew,
    Complete,
    Retry,
    Rerun,
    RetryWith,
    Resolve,
    Discard,
    UpdateQueue,
    PauseTasks,
    RetryTasks,
    RetryAllTasks,
    CancelJob,
    PauseCluster,
    AddPrincipal,
    RevokePrincipal,
    SetKey,
    AccessBy,
    Configure,
    UpdateTimeZones,
    Compact,
    Watermark,
    Resume,
    SetBackupLocation,
    StartClock,
    StepClock,
}

impl Kind {
    /// These matches have no wildcard. So a new command does not compile until it has a kind, and a
    /// new kind does not compile until the generator draws it.
    pub(crate) fn of(command: &Command) -> Kind {
        match command {
            Command::Define(_) => Kind::Define,
            Command::Drop { .. } => Kind::Drop,
            Command::Migrate(_) => Kind::Migrate,
            Command::Create { .. } => Kind::Create,
            Command::Propose(proposal) => match proposal.trigger {
                Trigger::Event(_) => Kind::ProposeEvent,
                Trigger::State(_) => Kind::ProposeState,
                Trigger::Force { .. } => Kind::Force,
            },
            Command::Signed(_) => Kind::Signed,
            Command::Import(ImportCommand::Instance { .. }) => Kind::ImportInstance,
            Command::Import(ImportCommand::Records { .. }) => Kind::ImportRecords,
            Command::Append(append) if append.lease.is_some() => Kind::AppendWithLease,
            Command::Append(_) => Kind::Append,
            Command::Transact(_) => Kind::Transact,
            Command::Delete { .. } => Kind::Delete,
            Command::Purge { .. } => Kind::Purge,
            Command::Abandon { .. } => Kind::Abandon,
            Command::Bulk(bulk) => match bulk.action {
                BulkAction::Propose { .. } => Kind::BulkPropose,
                BulkAction::Delete { .. } => Kind::BulkDelete,
                BulkAction::Purge { .. } => Kind::BulkPurge,
            },
            Command::RetryTasks { .. } => Kind::RetryAllTasks,
            Command::CancelJob { .. } => Kind::CancelJob,
            Command::Task(task) => Kind::of_operation(&task.operation),
            Command::Repair(repair) => match repair.action {
                RepairAction::Retry { rerun: false } => Kind::Retry,
                RepairAction::Retry { rerun: true } => Kind::Rerun,
                RepairAction::RetryWith { .. } => Kind::RetryWith,
                RepairAction::Resolve(_) => Kind::Resolve,
                RepairAction::Discard => Kind::Discard,
            },
            Command::Access(AccessChange::Add { .. }) => Kind::AddPrincipal,
            Command::Access(AccessChange::Revoke { .. }) => Kind::RevokePrincipal,
            Command::Access(AccessChange::Key { .. }) => Kind::SetKey,
            Command::AccessBy { .. } => Kind::AccessBy,
            Command::Configure(_) => Kind::Configure,
            Command::UpdateTimeZones(_) => Kind::UpdateTimeZones,
            Command::Compact => Kind::Compact,
            Command::Watermark { .. } => Kind::Watermark,
            Command::SetBackupLocation { .. } => Kind::SetBackupLocation,
            Command::Clock(ClockCommand::Start { .. }) => Kind::StartClock,
            Command::Clock(ClockCommand::Step { .. }) => Kind::StepClock,
            Command::PauseCluster => Kind::PauseCluster,
            Command::Suspend { .. } | Command::Resume { .. } | Command::ResumeCluster => {
                Kind::Resume
            }
        }
    }

    fn of_operation(operation: &Operation) -> Kind {
        match operation {
            Operation::Poll { reports, .. } => match reports.first().map(|it| &it.action) {
                None => Kind::Poll,
                Some(Action::Complete(_)) => Kind::ReportComplete,
                Some(Action::Fail { .. }) => Kind::ReportFail,
                Some(Action::Release { .. }) => Kind::ReportRelease,
            },
            Operation::Renew(_) => Kind::Renew,
            Operation::Complete { .. } => Kind::Complete,
            Operation::Update { .. } => Kind::UpdateQueue,
            Operation::Pause(_) => Kind::PauseTasks,
            Operation::Retry { .. } => Kind::RetryTasks,
        }
    }

    /// Whether such a command can make the cluster refuse the writes of other machines.
    pub(crate) fn stops_writes(self) -> bool {
        matches!(self, Kind::PauseCluster | Kind::Watermark | Kind::Resume | Kind::StartClock)
    }

    /// Applications send more commands than operators do.
    pub(crate) fn weight(self) -> usize {
        let is_common = matches!(
            self,
            Kind::Transact | Kind::ReportComplete | Kind::ReportFail | Kind::Delete | Kind::Retry
        );
        if is_common { 6 } else { 1 }
    }

    /// What tends to follow in real use. Long chains of rare commands would not come up by chance.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most commands stand alone")]
    pub(crate) fn usual_successors(self) -> &'static [Kind] {
        match self {
            Kind::ReportFail
            | Kind::ReportRelease
            | Kind::Retry
            | Kind::Rerun
            | Kind::RetryTasks
            | Kind::RetryAllTasks => &[Kind::Poll],
            Kind::Define => &[Kind::Migrate],
            Kind::ImportInstance | Kind::ImportRecords => &[Kind::ImportRecords],
            Kind::Migrate => &[Kind::Poll, Kind::Retry],
            Kind::AddPrincipal | Kind::SetKey => &[Kind::Signed],
            _ => &[],
        }
    }
}
