//! The nodes in the list of peers, as sources of information: which cluster they belong to, whether
//! it admits this node, and where its members have moved.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_raft::bootstrap::ClusterRecord;
use quorate_raft::level::Level;
use quorate_raft::types::{ClusterId, NodeId};
use quorate_tls::Tls;
use quorate_transport::{Inquiry, InquiryReply, JoinRequest, Question, SharedBootstrap};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::error::{ConfigError, StartError};
use crate::runtime::event::Event;
use crate::status::{PeerStatus, Published};

/// The longest wait for one reply, and so the longest that a hanging peer delays a start.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two attempts to join.
const JOIN_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two warnings of a node that waits to join. The causes change too often to log each.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between two searches for a cluster, or for the members that are not connected.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// The listed addresses other than this node's own, and the credentials to ask them.
#[derive(Clone, Debug)]
pub(crate) struct Seeds {
    pub(crate) addresses: Vec<String>,
    pub(crate) token: u128,
    pub(crate) tls: Option<Tls>,
    /// The level of the baseline of any cluster that this node can join.
    pub(crate) level: Level,
}

/// The replies of all seeds to [`Question::Cluster`].
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The seeds that are members, with their clusters.
    members: Vec<(String, ClusterId)>,
    /// The members whose baseline is of another level than this build.
    at_other_level: BTreeSet<String>,
    /// Why each other seed was of no use.
    failures: Vec<String>,
    /// One of the failures that waiting does not fix.
    refusal: Option<String>,
}

impl Survey {
    /// Returns whether any seed is a member of a cluster.
    pub(crate) fn has_cluster(&self) -> bool {
        !self.members.is_empty()
    }

    /// Checks that all members among the seeds belong to the cluster `own`, or, without it, to one
    /// cluster.
    pub(crate) fn check(&self, own: Option<ClusterId>) -> Result<(), ConfigError> {
        let Some((first, first_cluster)) = self.members.first() else { return Ok(()) };
        let expected = own.unwrap_or(*first_cluster);
        let Some((seed, other)) = self.members.iter().find(|(_, cluster)| *cluster != expected)
        else {
            return Ok(());
        };
        let message = match own {
            Some(own) => format!(
                "the peer {seed} is in cluster {other}, but the data directory belongs to cluster {own}. Keep this directory, \
                 which may have the only copy of your data. Correct the list of peers, or stop that peer if it was initialized \
                 by mistake. Only if its cluster has replaced this one, join it with an empty directory"
            ),
            None => format!(
                "the peers are in different clusters: {first} is in cluster {expected}, and {seed} in cluster {other}. List \
                 only members of one cluster, or stop the nodes of a cluster that was initialized by mistake"
            ),
        };
        Err(ConfigError::new("peers", message))
    }
}

impl Seeds {
    pub(crate) fn ask(
        &self,
        seed: &str,
        question: Question,
    ) -> impl Future<Output = InquiryReply> + use<> {
        let inquiry = Inquiry { token: self.token, question };
        let (seed, tls) = (seed.to_owned(), self.tls.clone());
        async move {
            let reply = timeout(INQUIRY_TIMEOUT, inquiry.send(&seed, tls.as_ref())).await;
            reply.unwrap_or_else(|_| InquiryReply::Unavailable("no reply in time".to_owned()))
        }
    }

    /// Asks all seeds concurrently which cluster they belong to.
    pub(crate) async fn survey(&self) -> Survey {
        let ask = |seed: &String| tokio::spawn(self.ask(seed, Question::Cluster));
        let replies: Vec<_> = self.addresses.iter().map(ask).collect();
        let mut survey = Survey::default();
        for (seed, reply) in self.addresses.iter().zip(replies) {
            match reply.await {
                Ok(InquiryReply::Member { cluster, .. }) => {
                    survey.members.push((seed.clone(), cluster.id));
                    if cluster.baseline.level != self.level {
                        survey.at_other_level.insert(seed.clone());
                        survey.failures.push(format!("{seed}: it is at another feature level"));
                    }
                }
                Ok(InquiryReply::Refused(reason)) => {
                    survey.refusal = Some(format!("{seed}: {reason}"));
                    survey.failures.push(format!("{seed}: {reason}"));
                }
                Ok(InquiryReply::Unavailable(reason)) => {
                    survey.failures.push(format!("{seed}: {reason}"));
                }
                Ok(InquiryReply::Address(_)) | Err(_) => {}
            }
        }
        survey
    }

    /// Asks the seeds to admit this node, until one does, and returns the node's id and its
    /// cluster. Nodes may start in any order, so this waits out every failure except a refusal.
    ///
    /// A lost reply does no harm, because the next request finds the member by its address.
    pub(crate) async fn join(
        &self,
        request: &JoinRequest,
    ) -> Result<(NodeId, ClusterRecord), StartError> {
        let mut reported: Option<Instant> = None;
        loop {
            let survey = self.survey().await;
            survey.check(None)?;
            let Survey { members, at_other_level, mut failures, refusal } = survey;
            let mut refusal = refusal.filter(|_| members.is_empty());
            for (seed, _) in members.into_iter().filter(|(it, _)| !at_other_level.contains(it)) {
                match self.ask(&seed, Question::Join(request.clone())).await {
                    InquiryReply::Member { node, cluster, .. }
                        if request.id.is_none_or(|id| id == node) =>
                    {
                        tracing::info!(
                            address = request.address,
                            "joined as node {} of cluster {}",
                            node.get(),
                            cluster.id
                        );
                        return Ok((node, cluster));
                    }
                    InquiryReply::Refused(reason) => refusal = Some(format!("{seed}: {reason}")),
                    InquiryReply::Unavailable(reason) => failures.push(format!("{seed}: {reason}")),
                    InquiryReply::Member { .. } | InquiryReply::Address(_) => {}
                }
            }
            if let Some(reason) = refusal {
                return Err(StartError::JoinRefused { reason });
            }
            if reported.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                tracing::warn!("waiting to join a cluster: {}", failures.join("; "));
                reported = Some(Instant::now());
            }
            sleep(JOIN_INTERVAL).await;
        }
    }

    /// Waits until a seed is in a cluster, and then [joins](Self::join) that.
    pub(crate) async fn join_once_formed(
        self,
        request: JoinRequest,
    ) -> Result<(NodeId, ClusterRecord), StartError> {
        while !self.survey().await.has_cluster() {
            sleep(SEARCH_INTERVAL).await;
        }
        self.join(&request).await
    }

    /// Warns of each listed address that is not a member's, once this node knows a leader. An
    /// operator who has listed three nodes must not believe that their writes are on three disks.
    pub(crate) async fn warn_of_non_members(self, mut published: watch::Receiver<Arc<Published>>) {
        let has_leader = |now: &Arc<Published>| now.status.leader.is_some();
        let Ok(now) = published.wait_for(has_leader).await.map(|now| Arc::clone(&now)) else {
            return;
        };
        for seed in &self.addresses {
            if now.members.iter().any(|member| member.address.as_ref() == Some(seed)) {
                continue;
            }
            // The address may be another name for a member.
            if let InquiryReply::Unavailable(reason) | InquiryReply::Refused(reason) =
                self.ask(seed, Question::Cluster).await
            {
                tracing::warn!(
                    peer = seed,
                    reason,
                    "a listed peer is not a member: it joins when it starts with an empty data directory"
                );
            }
        }
    }

    /// Asks the seeds in turn for the addresses of the members that are neither connected nor
    /// `configured`. If two nodes both move, neither can announce its address to the other.
    pub(crate) async fn find_moved_members(
        self,
        configured: BTreeSet<NodeId>,
        bootstrap: Arc<SharedBootstrap>,
        published: watch::Receiver<Arc<Published>>,
        inbox: mpsc::Sender<Event>,
    ) {
        for seed in self.addresses.iter().cycle() {
            sleep(SEARCH_INTERVAL).await;
            let now = Arc::clone(&published.borrow());
            let is_lost = |node: &NodeId| {
                let is_connected = |peer: &PeerStatus| peer.node == *node && peer.connected;
                *node != now.status.node
                    && !configured.contains(node)
                    && !now.status.peers.iter().any(is_connected)
            };
            let lost: Vec<_> =
                now.members.iter().map(|member| member.node).filter(is_lost).collect();
            if lost.is_empty() {
                continue;
            }
            let reply = self.ask(seed, Question::Cluster).await;
            if !matches!(reply, InquiryReply::Member { cluster, .. } if Some(cluster.id) == bootstrap.cluster())
            {
                continue;
            }
            for node in lost {
                if let InquiryReply::Address(address) =
                    self.ask(seed, Question::AddressOf(node)).await
                {
                    // This fails only if the node has stopped, which also ends this task.
                    let _ = inbox.send(Event::AddressHint(node, address)).await;
                }
            }
        }
    }
}
