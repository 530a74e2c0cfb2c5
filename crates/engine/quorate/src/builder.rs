//! [`NodeBuilder`]: who a node is and how it finds its cluster.

use std::fmt;
use std::marker::PhantomData;
use std::net::TcpListener;
use std::path::PathBuf;

use quorate_raft::membership::MAX_MEMBERS;
use quorate_raft::types::NodeId;
use quorate_replica::state_machine::StateMachine;
use quorate_tls::{Holder, Tls};

use crate::config::Config;
use crate::error::{ConfigError, StartError};
use crate::net::address_book::is_dialable;
use crate::node::Node;
use crate::recovery::RECOVERED_TOKEN_PREFIX;
use crate::runtime;

/// Configures and starts a [`Node`]. Created by [`Node::builder`].
///
/// Every node starts in the same way: with its own [address](Self::address), and the same list of
/// [peers](Self::peers). The listed nodes form the cluster, and any other node joins it. From then
/// on, the data directory remembers the node's id and its cluster.
///
/// # Examples
///
/// ```
/// use quorate::Node;
/// # use quorate::testing::Counter;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let data_dir = tempfile::tempdir()?;
/// let node = Node::builder(data_dir.path())
///     .address("db1.example:7481")
///     .peers(["db1.example:7481", "db2.example:7481", "db3.example:7481"])
/// #   .peers(["db1.example:7481", "127.0.0.1:1", "127.0.0.1:2"])
/// #   .listen("127.0.0.1:0")
///     .start(Counter::default())
///     .await?;
///
/// // The cluster forms as soon as the other two nodes are up.
/// assert!(node.status().bootstrapping);
/// # node.stop().await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a builder does nothing until `start` is called"]
pub struct NodeBuilder<S> {
    pub(crate) options: NodeOptions,
    machine: PhantomData<fn(S)>,
}

/// The part of a [`NodeBuilder`] that does not depend on the state machine.
pub(crate) struct NodeOptions {
    pub(crate) data_dir: PathBuf,
    id: Option<NodeId>,
    pub(crate) cluster_token: String,
    pub(crate) peers: Vec<Peer>,
    init: Option<bool>,
    /// Taken when the node binds its socket.
    pub(crate) listen: Listen,
    pub(crate) api_address: Option<String>,
    pub(crate) address: Option<String>,
    pub(crate) tls: Option<Tls>,
    pub(crate) config: Config,
    pub(crate) skipped_entries: Vec<String>,
}

/// An entry of [`NodeBuilder::peers`]. Convert it from an address (`host:port`), or from a pair of a
/// [`NodeId`] and an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    pub(crate) id: Option<NodeId>,
    pub(crate) address: String,
}

impl From<String> for Peer {
    fn from(address: String) -> Peer {
        Peer { id: None, address }
    }
}

impl<A: AsRef<str> + ?Sized> From<&A> for Peer {
    fn from(address: &A) -> Peer {
        Peer::from(address.as_ref().to_owned())
    }
}

impl<A: Into<String>> From<(NodeId, A)> for Peer {
    fn from((id, address): (NodeId, A)) -> Peer {
        Peer { id: Some(id), address: address.into() }
    }
}

/// Where to listen for peers.
#[derive(Debug, Default)]
pub(crate) enum Listen {
    Address(String),
    Socket(TcpListener),
    /// This node's own address.
    #[default]
    Default,
}

/// When a node with an empty data directory asks for a new cluster.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum InitPolicy {
    /// At every start, because the application has not said otherwise.
    Implicit,
    /// At this start, because the application says that it is the first.
    AtStart,
    /// Only during a call of [`Node::init_cluster`].
    OnRequest,
    /// Never, because a restore or a recovery created its cluster.
    Never,
}

impl<S: StateMachine> NodeBuilder<S> {
    pub(crate) fn new(data_dir: PathBuf) -> NodeBuilder<S> {
        let options = NodeOptions {
            data_dir,
            id: None,
            cluster_token: "quorate".to_owned(),
            peers: Vec::new(),
            init: None,
            listen: Listen::Default,
            api_address: None,
            address: None,
            tls: None,
            config: Config::default(),
            skipped_entries: Vec::new(),
        };
        NodeBuilder { options, machine: PhantomData }
    }

    /// Sets the address (`host:port`) at which the other nodes reach this one, spelled as in the list
    /// of [peers](Self::peers). Port 0 is replaced by the port on which the node listens.
    ///
    /// The default is the address of the [listening socket](Self::listen). A list with ids takes
    /// precedence. A member may restart with a new address, which it then announces to the others.
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.options.address = Some(address.into());
        self
    }

    /// Lists the addresses (`host:port`) of the initial members, in the same order on every node.
    /// Without a list, the node forms a cluster of one. Host names are resolved on each connection
    /// attempt.
    ///
    /// A new cluster forms once *all* listed nodes are running, and they get the ids 1, 2, 3 and so
    /// on. To choose other ids, list pairs of an id and an address.
    ///
    /// Once the cluster exists, a node with an empty data directory joins it through any listed
    /// member. If a member has its address, as after a lost disk or [`Node::add_member`], the node
    /// becomes that member; otherwise it is added, and votes once it has caught up. The cluster
    /// grows only if its members were started with [`init`](Self::init).
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::{Node, testing::Counter};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dirs = [tempfile::tempdir()?, tempfile::tempdir()?];
    /// let first = Node::builder(dirs[0].path()).init(true).start(Counter::default()).await?;
    /// let second = Node::builder(dirs[1].path())
    ///     .address("127.0.0.1:0")
    ///     .peers([first.status().peer_address])
    ///     .start(Counter::default())
    ///     .await?;
    /// assert_eq!((second.id().get(), second.cluster_id()), (2, first.cluster_id()));
    /// # second.shutdown_now().await?;
    /// # first.shutdown_now().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn peers(mut self, peers: impl IntoIterator<Item = impl Into<Peer>>) -> Self {
        self.options.peers = peers.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the id of this node, which few applications need. By default, the id comes from the
    /// node's [certificate](Self::tls), its data directory, its entry in the list of
    /// [peers](Self::peers), or the cluster that it joins. The start fails if they disagree.
    pub fn id(mut self, id: NodeId) -> Self {
        self.options.id = Some(id);
        self
    }

    /// Sets the token that all nodes share. Defaults to `"quorate"`.
    ///
    /// A node only forms or joins a cluster that has the same token, which keeps it out of the
    /// wrong cluster. The token does not authenticate peers; use [`tls`](Self::tls) for that, and a
    /// node that joins then needs only its certificate. Tokens that start with `recovered-` are
    /// reserved for [`recovery`](crate::recovery).
    pub fn cluster_token(mut self, token: impl Into<String>) -> Self {
        self.options.cluster_token = token.into();
        self
    }

    /// Sets whether this start may form a new cluster. Pass `true` only for the very first start of
    /// the cluster, for example when an operator gives a flag, and `false` from then on. It is
    /// enough that one initial member gets `true`. Alternatively, always pass `false`, and call
    /// [`Node::init_cluster`] once.
    ///
    /// A node with an empty data directory cannot tell its first start from a lost disk. With
    /// `false` it waits until it finds its cluster, or is contacted by it.
    ///
    /// Without this call, a new cluster forms whenever all [initial members](Self::peers) have
    /// empty data directories. That is safe only without other members, so the cluster then refuses
    /// to add any. A node with the token of a [restored or recovered](crate::recovery) cluster
    /// never forms a new one, whatever is passed here.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::{Node, testing::Counter};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let data_dir = tempfile::tempdir()?;
    /// let is_first_start = std::env::args().any(|argument| argument == "--init");
    /// let node =
    ///     Node::builder(data_dir.path()).init(is_first_start).start(Counter::default()).await?;
    ///
    /// // Without the flag, an empty node waits for its cluster.
    /// assert!(node.status().bootstrapping);
    /// # node.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn init(mut self, init: bool) -> Self {
        self.options.init = Some(init);
        self
    }

    /// Sets the address to bind for peer connections, such as `0.0.0.0:7481`. Defaults to this
    /// node's [address](Self::address), or without peers to a free port on the loopback interface.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.options.listen = Listen::Address(address.into());
        self
    }

    /// Accepts peer connections on a socket that is already bound, instead of binding one.
    pub fn listener(mut self, listener: TcpListener) -> Self {
        self.options.listen = Listen::Socket(listener);
        self
    }

    /// Sets the address at which clients reach your application on this node. Quorate only reports
    /// it, in [`NodeStatus::api_address`](crate::NodeStatus::api_address).
    pub fn api_address(mut self, address: impl Into<String>) -> Self {
        self.options.api_address = Some(address.into());
        self
    }

    /// Enables mutual TLS between nodes. Either all nodes of a cluster use TLS, or none.
    ///
    /// The node reloads the certificate directory every few seconds, so certificates can be renewed
    /// without a restart. The module [`tls`](crate::tls) has an example.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.options.tls = Some(tls);
        self
    }

    /// Sets the timeouts and limits. Defaults to [`Config::default`].
    pub fn config(mut self, config: Config) -> Self {
        self.options.config = config;
        self
    }

    /// Skips the command or the background work that panics in a log entry, and would otherwise
    /// stop every node on every start. Call it once for each such entry.
    ///
    /// Copy `name` from [`NodeError::Panicked`]. A skipped proposal fails with
    /// [`ProposeError::InvalidCommand`], even if it is retried with its request id. Background work
    /// is [suspended](crate::StateMachine::suspend) from that entry on.
    ///
    /// Skip the entry on all nodes, including those that join later, until each has a snapshot that
    /// covers it. If some nodes have already applied the command, skipping it on the others makes
    /// their states differ, and with a digest, the minority stops with [`NodeError::Diverged`].
    ///
    /// [`NodeError::Panicked`]: crate::NodeError::Panicked
    /// [`NodeError::Diverged`]: crate::NodeError::Diverged
    /// [`ProposeError::InvalidCommand`]: crate::ProposeError::InvalidCommand
    pub fn skip_entry(mut self, name: impl Into<String>) -> Self {
        self.options.skipped_entries.push(name.into());
        self
    }

    /// Opens or creates the data directory, and starts the node on threads of its own.
    ///
    /// `machine` is the initial state, and must be the same on every node and on every start. The
    /// node brings it up to date from the latest snapshot and the log.
    ///
    /// Returns without waiting for a leader; see [`Node::ready`]. Only a node that joins waits here,
    /// without a timeout, until the cluster has admitted it. It logs what it is waiting for, and
    /// dropping the future ends the wait.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, the address cannot be bound, the data directory
    /// cannot be used or contradicts the id or the peers, or the cluster refuses the node. See [`StartError`].
    pub async fn start(self, machine: S) -> Result<Node<S>, StartError> {
        runtime::start::start(self.options, machine).await
    }
}

impl NodeOptions {
    /// `is_listed` says whether the settings make this node an initial member.
    pub(crate) fn init_policy(&self, is_listed: bool) -> InitPolicy {
        // The token is all that a restored node still knows after it has lost its disk.
        if self.cluster_token.starts_with(RECOVERED_TOKEN_PREFIX) {
            return InitPolicy::Never;
        }
        match self.init {
            Some(true) => InitPolicy::AtStart,
            None if is_listed => InitPolicy::Implicit,
            Some(false) | None => InitPolicy::OnRequest,
        }
    }

    /// Returns the id from [`NodeBuilder::id`] or from the certificate.
    pub(crate) fn given_id(&self) -> Result<Option<NodeId>, ConfigError> {
        let Some(tls) = &self.tls else { return Ok(self.id) };
        let certified = match tls.name().holder {
            Holder::Node(id) => NodeId::checked(id),
            Holder::Client(_) => None,
        };
        let id = self.id.or(certified).unwrap_or(NodeId::new(1));
        tls.check_node(id.get()).map_err(|error| ConfigError::new("tls", error))?;
        Ok(Some(id))
    }

    /// Checks the options that do not depend on the data directory.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        self.config.validate()?;
        let invalid = |message: String| Err(ConfigError::new("peers", message));
        if self.peers.len() > MAX_MEMBERS {
            let len = self.peers.len();
            return invalid(format!("{len} members exceed the limit of {MAX_MEMBERS}"));
        }
        for (position, Peer { id, address }) in self.peers.iter().enumerate() {
            let earlier = &self.peers[..position];
            if id.is_some() != self.peers[0].id.is_some() {
                return invalid("either all peers have an id, or none".to_owned());
            }
            match id {
                Some(id) if earlier.iter().any(|other| other.id == Some(*id)) => {
                    return invalid(format!("two members have the id {}", id.get()));
                }
                None if !is_dialable(address) => {
                    return invalid(format!("no node can connect to {address:?}: list host:port"));
                }
                None if earlier.iter().any(|other| other.address == *address) => {
                    return invalid(format!("{address} is listed twice"));
                }
                Some(_) | None => {}
            }
        }
        Ok(())
    }
}

impl<S> fmt::Debug for NodeBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omits the cluster token, which does not belong in logs.
        f.debug_struct("NodeBuilder")
            .field("data_dir", &self.options.data_dir)
            .field("id", &self.options.id)
            .field("peers", &self.options.peers)
            .field("address", &self.options.address)
            .field("init", &self.options.init)
            .field("listen", &self.options.listen)
            .field("config", &self.options.config)
            .finish_non_exhaustive()
    }
}
