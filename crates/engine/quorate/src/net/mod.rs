//! The node's side of the peer network: how it finds its cluster ([`discovery`]), where the peers
//! are ([`address_book`]), the connections to them ([`peers`]), and who may connect ([`identity`]).
//! This file connects them to `quorate-transport`.

pub(crate) mod address_book;
pub(crate) mod discovery;
pub(crate) mod identity;
pub(crate) mod peers;

use std::sync::Arc;

use quorate_raft::types::{ClusterId, GroupId, NodeId};
use quorate_replica::input::Input;
use quorate_replica::wire;
use quorate_transport::{
    ConnectionClass, Endpoint, Inbound, InquirySender, Link, LinkEvent, Listener, ListenerHandle,
    PeerError, SharedBootstrap, TransportConfig,
};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::identity::{IdentityStore, incarnation_for};
use self::peers::{Connect, Peers};
use crate::builder::NodeOptions;
use crate::error::ConfigError;
use crate::runtime::event::{Event, Inbox};

/// What handshakes need to know about this node.
pub(crate) struct LocalNode {
    pub(crate) id: NodeId,
    pub(crate) incarnation: u128,
    pub(crate) bootstrap: Arc<SharedBootstrap>,
    pub(crate) identities: Arc<IdentityStore>,
    pub(crate) inquiries: InquirySender,
}

/// The connections of a running node.
pub(crate) struct Network {
    pub(crate) peers: Arc<Peers>,
    pub(crate) inbound: ListenerHandle,
    pub(crate) tasks: TaskTracker,
    /// Cancels `tasks`.
    pub(crate) stop: CancellationToken,
}

impl Network {
    /// Starts accepting connections on the runtime `links`. Their messages and events go to
    /// `inbox`.
    pub(crate) fn start(
        options: &NodeOptions,
        listener: Listener,
        local: &LocalNode,
        inbox: &Inbox,
        links: &Handle,
    ) -> Result<Network, ConfigError> {
        let incarnation = local.incarnation;
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let new_endpoint = |dials_members| {
            let tasks = tasks.clone();
            let stop = stop.clone();
            endpoint(options, local, dials_members, tasks, stop).map(Arc::new)
        };
        let member_endpoint = new_endpoint(true)?;
        let endpoint = new_endpoint(false)?;
        if let Some(tls) = options.tls.clone() {
            links.spawn(quorate_tls::reload_periodically(tls));
        }
        let connect: Box<Connect> = {
            let endpoint = Arc::clone(&endpoint);
            let inbox = inbox.queue.clone();
            let tasks = tasks.clone();
            let links = links.clone();
            Box::new(move |peer, is_member, class, address, stop| {
                let _runtime = links.enter();
                let to_event = move |event| link_event(class, &event, incarnation);
                Link::start(
                    Arc::clone(if is_member { &member_endpoint } else { &endpoint }),
                    peer,
                    class,
                    address,
                    inbox.clone(),
                    to_event,
                    &tasks,
                    stop,
                )
            })
        };
        let _runtime = links.enter();
        let dispatcher = inbox.dispatcher.clone();
        let receive = move |inbound| decode(inbound).map(|event| dispatcher.dispatch(event));
        let inbound = listener.serve(endpoint, inbox.queue.clone(), receive, &tasks, stop.clone());
        let peers =
            Arc::new(Peers::new(connect, stop.clone(), Arc::clone(local.identities.members())));
        Ok(Network { peers, inbound, tasks, stop })
    }
}

/// `dials_members` is for the links to peers that are already members when the link is opened.
fn endpoint(
    options: &NodeOptions,
    local: &LocalNode,
    dials_members: bool,
    tasks: TaskTracker,
    stop: CancellationToken,
) -> Result<Endpoint, ConfigError> {
    let &LocalNode { id, incarnation, ref bootstrap, ref identities, ref inquiries } = local;
    let config = TransportConfig {
        max_peer_queue_len: options.config.max_peer_queue_len,
        max_wire_version: options.config.max_wire_version,
        ..TransportConfig::default()
    };
    config.validate().map_err(|error| ConfigError::new("config", error))?;
    let members = Arc::clone(identities.members());
    let [for_catch_up, for_start, for_check] = [(); 3].map(|()| Arc::clone(identities));
    Ok(Endpoint {
        identity: quorate_transport::Identity {
            cluster: ClusterId::NIL,
            group: GroupId::default(),
            node: id,
            incarnation,
        },
        bootstrap: Arc::clone(bootstrap),
        is_rolled_back: Arc::new(move || for_catch_up.is_catching_up()),
        incarnation_for: Arc::new(move |peer| incarnation_for(incarnation, peer)),
        config,
        tls: options.tls.clone(),
        start: Arc::new(move || for_start.start()),
        check_peer: Arc::new(move |peer, claimed, direction| {
            // The check writes a file on a blocking thread, which outlives a cancelled handshake.
            // The token makes the shutdown wait for that write, and no write starts afterwards.
            let _token = tasks.token();
            if stop.is_cancelled() {
                return Err(PeerError::CheckFailed("the node is stopping".to_owned()));
            }
            for_check.check(peer, claimed, direction, dials_members)
        }),
        is_member: Arc::new(move |peer| members.may_be_member(peer)),
        inquiries: inquiries.clone(),
    })
}

/// Converts a link event for the event loop. Connecting or disconnecting may lose messages, so the
/// Raft core must probe the peer. One of its two links is enough to tell that it has died.
fn link_event(class: ConnectionClass, event: &LinkEvent, mac_key: u128) -> Event {
    match *event {
        LinkEvent::Unreachable { .. } if class == ConnectionClass::Bulk => Event::Ignored,
        LinkEvent::Up { peer, start, .. } => Event::Connected { peer, start },
        LinkEvent::Down { peer, .. } => Event::Input(Input::Dropped { peer }),
        LinkEvent::Unreachable { peer } => Event::Input(Input::ConnectionRefused { peer }),
        // The peer claims to have seen a later start of this node. It could be lying, so check the
        // MAC.
        LinkEvent::StaleStart { peer, known } if known.is_signed_by(mac_key) => {
            Event::Input(Input::StaleStart { peer, known: known.number })
        }
        LinkEvent::StaleStart { peer, .. } => {
            tracing::warn!(%peer, "ignored a rejection that cites a forged start id");
            Event::Ignored
        }
    }
}

/// Decodes frames on the connection's task, outside the lock of the event loop.
fn decode(inbound: Inbound) -> Result<Event, String> {
    let decoded = inbound.frames.into_iter().map(|frame| wire::decode(frame.kind, frame.body));
    let messages = decoded.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    Ok(Event::Received { from: inbound.from, messages, permit: inbound.permit })
}
