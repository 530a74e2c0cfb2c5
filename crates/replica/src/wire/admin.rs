//! The protobuf encoding of admin requests and their results. Inside a frame, each is prefixed with
//! its length. A node id of 0 means "none".

use bytes::Bytes;
use prost::Message;
use quorate_raft::level::Level;
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::types::NodeId;

use crate::admin::{AdminRequest, AdminResult, ClusterError};
use crate::state_machine::DecodeError;
use crate::wire::fixed::{Reader, Wire, Writer};

/// Bounds the memory that a hostile peer can make this node allocate for `ResultProto::silent`.
const MAX_RESULT_BYTES: usize = 4 << 10;

#[derive(Message)]
struct RequestProto {
    #[prost(oneof = "ActionProto", tags = "1, 2, 3, 4, 6")]
    action: Option<ActionProto>,
    /// Set if the change is a join.
    #[prost(message, optional, tag = "5")]
    max_level: Option<LevelProto>,
}

#[derive(prost::Oneof)]
enum ActionProto {
    #[prost(uint64, tag = "1")]
    Transfer(u64),
    #[prost(message, tag = "2")]
    Add(AddProto),
    #[prost(uint64, tag = "3")]
    Promote(u64),
    #[prost(uint64, tag = "4")]
    Remove(u64),
    #[prost(uint64, tag = "6")]
    ConfirmTime(u64),
}

#[derive(Message)]
struct AddProto {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(string, tag = "2")]
    address: String,
    #[prost(bool, tag = "3")]
    voter: bool,
    #[prost(uint64, tag = "4")]
    replaces: u64,
}

#[derive(Message)]
struct LevelProto {
    #[prost(uint32, tag = "1")]
    engine: u32,
    #[prost(uint32, tag = "2")]
    machine: u32,
}

/// A code, and the details that apply to it.
#[derive(Message)]
struct ResultProto {
    #[prost(enumeration = "ResultCode", tag = "1")]
    code: i32,
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(uint64, tag = "3")]
    next_id: u64,
    #[prost(uint64, repeated, tag = "4")]
    silent: Vec<u64>,
    #[prost(message, optional, tag = "5")]
    level: Option<LevelProto>,
    #[prost(message, optional, tag = "6")]
    max_level: Option<LevelProto>,
    #[prost(sint64, tag = "7")]
    ahead_ms: i64,
}

#[derive(Copy, Clone, Debug, prost::Enumeration)]
enum ResultCode {
    Unspecified = 0,
    Ok = 1,
    NoLeader = 2,
    Removed = 3,
    Overloaded = 4,
    TimedOut = 5,
    StoppedUnsent = 6,
    StoppedSent = 7,
    NotLeader = 8,
    LeaderNotReady = 9,
    ChangeInProgress = 10,
    InvalidId = 11,
    IdUsed = 12,
    AlreadyMember = 13,
    AddressUsed = 14,
    InvalidAddress = 15,
    NotMember = 16,
    LastVoter = 17,
    TooManyMembers = 18,
    NoQuorum = 19,
    LevelTooLow = 20,
    NotVoter = 21,
    TransferInProgress = 22,
    NoSuccessor = 23,
    TransferTimedOut = 24,
    TimeMismatch = 25,
    ImplicitInit = 26,
}

impl Wire for AdminRequest {
    fn put(&self, out: &mut Writer) {
        let (action, max_level) = match self {
            AdminRequest::Transfer { to } => (ActionProto::Transfer(id_or_zero(*to)), None),
            AdminRequest::ConfirmTime { time_ms } => (ActionProto::ConfirmTime(*time_ms), None),
            AdminRequest::Change(change) => (change.into(), None),
            AdminRequest::Join { change, max_level } => (change.into(), Some((*max_level).into())),
        };
        out.put(&Bytes::from(RequestProto { action: Some(action), max_level }.encode_to_vec()));
    }

    fn take(from: &mut Reader) -> Result<AdminRequest, DecodeError> {
        let RequestProto { action, max_level } = decode(from.take()?)?;
        let change = match action.ok_or_else(|| DecodeError::new("unknown admin request"))? {
            ActionProto::Transfer(to) => {
                return Ok(AdminRequest::Transfer { to: optional_node_id(to)? });
            }
            ActionProto::ConfirmTime(time_ms) => return Ok(AdminRequest::ConfirmTime { time_ms }),
            ActionProto::Add(AddProto { node, address, voter, replaces }) => Change::Add {
                node: optional_node_id(node)?,
                address,
                voter,
                replaces: optional_node_id(replaces)?,
            },
            ActionProto::Promote(node) => Change::Promote { node: node_id(node)? },
            ActionProto::Remove(node) => Change::Remove { node: node_id(node)? },
        };
        Ok(match max_level {
            None => AdminRequest::Change(change),
            Some(_) => AdminRequest::Join { change, max_level: level(max_level)? },
        })
    }
}

impl Wire for AdminResult {
    fn put(&self, out: &mut Writer) {
        let proto = match self {
            Ok(node) => ResultCode::Ok.with(*node),
            Err(ClusterError::NoLeader { leader }) => ResultCode::NoLeader.with(*leader),
            Err(ClusterError::Removed) => ResultCode::Removed.with(None),
            Err(ClusterError::Overloaded) => ResultCode::Overloaded.with(None),
            Err(ClusterError::ImplicitInit) => ResultCode::ImplicitInit.with(None),
            Err(ClusterError::TimedOut) => ResultCode::TimedOut.with(None),
            Err(ClusterError::Stopped { sent: false }) => ResultCode::StoppedUnsent.with(None),
            Err(ClusterError::Stopped { sent: true }) => ResultCode::StoppedSent.with(None),
            Err(ClusterError::Refused(refusal)) => refusal.into(),
        };
        out.put(&Bytes::from(proto.encode_to_vec()));
    }

    fn take(from: &mut Reader) -> Result<AdminResult, DecodeError> {
        let bytes: Bytes = from.take()?;
        if bytes.len() > MAX_RESULT_BYTES {
            return Err(DecodeError::new("admin result too large"));
        }
        let proto: ResultProto = decode(bytes)?;
        let node = || node_id(proto.node);
        let optional_node = optional_node_id(proto.node)?;
        let refusal = match proto.code() {
            ResultCode::Unspecified => {
                return Err(DecodeError::new(format!("unknown admin result code {}", proto.code)));
            }
            ResultCode::Ok => return Ok(Ok(optional_node)),
            ResultCode::NoLeader => {
                return Ok(Err(ClusterError::NoLeader { leader: optional_node }));
            }
            ResultCode::Removed => return Ok(Err(ClusterError::Removed)),
            ResultCode::Overloaded => return Ok(Err(ClusterError::Overloaded)),
            ResultCode::ImplicitInit => return Ok(Err(ClusterError::ImplicitInit)),
            ResultCode::TimedOut => return Ok(Err(ClusterError::TimedOut)),
            ResultCode::StoppedUnsent => return Ok(Err(ClusterError::Stopped { sent: false })),
            ResultCode::StoppedSent => return Ok(Err(ClusterError::Stopped { sent: true })),
            ResultCode::NotLeader => AdminRefusal::NotLeader { leader: optional_node },
            ResultCode::LeaderNotReady => AdminRefusal::LeaderNotReady,
            ResultCode::ChangeInProgress => AdminRefusal::ChangeInProgress,
            ResultCode::InvalidId => AdminRefusal::InvalidId,
            ResultCode::IdUsed => {
                AdminRefusal::IdUsed { node: node()?, next: node_id(proto.next_id)? }
            }
            ResultCode::AlreadyMember => AdminRefusal::AlreadyMember(node()?),
            ResultCode::AddressUsed => AdminRefusal::AddressUsed { by: node()? },
            ResultCode::InvalidAddress => AdminRefusal::InvalidAddress,
            ResultCode::NotMember => AdminRefusal::NotMember(node()?),
            ResultCode::LastVoter => AdminRefusal::LastVoter,
            ResultCode::TooManyMembers => AdminRefusal::TooManyMembers,
            ResultCode::NoQuorum => AdminRefusal::NoQuorum {
                silent: proto.silent.into_iter().map(node_id).collect::<Result<_, _>>()?,
            },
            ResultCode::LevelTooLow => AdminRefusal::LevelTooLow {
                level: level(proto.level)?,
                max_level: level(proto.max_level)?,
            },
            ResultCode::NotVoter => AdminRefusal::NotVoter(node()?),
            ResultCode::TransferInProgress => AdminRefusal::TransferInProgress { to: node()? },
            ResultCode::NoSuccessor => AdminRefusal::NoSuccessor,
            ResultCode::TransferTimedOut => AdminRefusal::TransferTimedOut { to: node()? },
            ResultCode::TimeMismatch => AdminRefusal::TimeMismatch { ahead_ms: proto.ahead_ms },
        };
        Ok(Err(ClusterError::Refused(refusal)))
    }
}

impl From<&AdminRefusal> for ResultProto {
    fn from(refusal: &AdminRefusal) -> ResultProto {
        match *refusal {
            AdminRefusal::NotLeader { leader } => ResultCode::NotLeader.with(leader),
            AdminRefusal::LeaderNotReady => ResultCode::LeaderNotReady.with(None),
            AdminRefusal::ChangeInProgress => ResultCode::ChangeInProgress.with(None),
            AdminRefusal::InvalidId => ResultCode::InvalidId.with(None),
            AdminRefusal::IdUsed { node, next } => {
                ResultProto { next_id: next.get(), ..ResultCode::IdUsed.with(node) }
            }
            AdminRefusal::AlreadyMember(node) => ResultCode::AlreadyMember.with(node),
            AdminRefusal::AddressUsed { by } => ResultCode::AddressUsed.with(by),
            AdminRefusal::InvalidAddress => ResultCode::InvalidAddress.with(None),
            AdminRefusal::NotMember(node) => ResultCode::NotMember.with(node),
            AdminRefusal::LastVoter => ResultCode::LastVoter.with(None),
            AdminRefusal::TooManyMembers => ResultCode::TooManyMembers.with(None),
            AdminRefusal::NoQuorum { ref silent } => ResultProto {
                silent: silent.iter().map(|node| node.get()).collect(),
                ..ResultCode::NoQuorum.with(None)
            },
            AdminRefusal::LevelTooLow { level, max_level } => ResultProto {
                level: Some(level.into()),
                max_level: Some(max_level.into()),
                ..ResultCode::LevelTooLow.with(None)
            },
            AdminRefusal::NotVoter(node) => ResultCode::NotVoter.with(node),
            AdminRefusal::TransferInProgress { to } => ResultCode::TransferInProgress.with(to),
            AdminRefusal::NoSuccessor => ResultCode::NoSuccessor.with(None),
            AdminRefusal::TransferTimedOut { to } => ResultCode::TransferTimedOut.with(to),
            AdminRefusal::TimeMismatch { ahead_ms } => {
                ResultProto { ahead_ms, ..ResultCode::TimeMismatch.with(None) }
            }
        }
    }
}

impl From<&Change> for ActionProto {
    fn from(change: &Change) -> ActionProto {
        match *change {
            Change::Add { node, ref address, voter, replaces } => ActionProto::Add(AddProto {
                node: id_or_zero(node),
                address: address.clone(),
                voter,
                replaces: id_or_zero(replaces),
            }),
            Change::Promote { node } => ActionProto::Promote(node.get()),
            Change::Remove { node } => ActionProto::Remove(node.get()),
        }
    }
}

impl From<Level> for LevelProto {
    fn from(level: Level) -> LevelProto {
        LevelProto { engine: level.engine.into(), machine: level.machine.into() }
    }
}

impl ResultCode {
    fn with(self, node: impl Into<Option<NodeId>>) -> ResultProto {
        ResultProto { code: self.into(), node: id_or_zero(node.into()), ..ResultProto::default() }
    }
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, DecodeError> {
    M::decode(bytes).map_err(|error| DecodeError::new(error.to_string()))
}

fn id_or_zero(node: Option<NodeId>) -> u64 {
    node.map_or(0, NodeId::get)
}

fn node_id(id: u64) -> Result<NodeId, DecodeError> {
    NodeId::checked(id).ok_or_else(|| DecodeError::new("node id out of range"))
}

fn optional_node_id(id: u64) -> Result<Option<NodeId>, DecodeError> {
    (id != 0).then(|| node_id(id)).transpose()
}

fn level(proto: Option<LevelProto>) -> Result<Level, DecodeError> {
    let level = proto.and_then(|LevelProto { engine, machine }| {
        Some(Level { engine: engine.try_into().ok()?, machine: machine.try_into().ok()? })
    });
    level.ok_or_else(|| DecodeError::new("feature level missing or out of range"))
}
