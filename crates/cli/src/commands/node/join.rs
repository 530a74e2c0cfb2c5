//! `server --join` asks a member of a running cluster to add this node. This happens once; later the node knows its cluster from its data.
//!
//! The process may die after the cluster has added the node and before the node has any data. So the command first writes the node's address to the file
//! JOINING in the data directory. When the same command runs again, it finds the member with this address in the cluster.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate::{Level, bind_listener};
use quorate_api::cluster::{AddMember, ClusterStatus, MemberAdded};
use quorate_api::meaning::Exit;
use quorate_api::problem::WasApplied;
use quorate_client::{AttemptErrorKind, Client, ClientConfig, ClientError, Endpoint};
use quorate_server::{Listeners, Origin, ServerConfig};
use quorate_tls::Tls;

use crate::error::CliError;
use crate::output::stderr::note;

/// Handles `--join`: adds this node to the cluster unless it is a member already, and stores its id in `config`.
/// After a join, returns the peer socket, which is already bound to the port that was announced to the cluster.
pub(crate) async fn join(config: &mut ServerConfig) -> Result<Listeners, CliError> {
    let marker = config.node.data_dir.join(MARKER_FILE);
    let Some(member) = config.cluster.join.clone() else {
        refuse_unfinished(config, &marker)?;
        return Ok(Listeners::default());
    };
    if config.joined().map_err(|error| CliError::new(Exit::Error, error.to_string()))?.is_some() {
        // The join is complete, so remove the marker file `JOINING`. A failure to remove it does no harm.
        let _ = std::fs::remove_file(marker);
        note(
            "this node is a member of its cluster already: --join only helps it to find members that have moved",
        );
        return Ok(Listeners::default());
    }
    let asked_before = std::fs::read_to_string(&marker).ok();
    let listener = bind(&config.listen.peer, asked_before.as_deref())?;
    let address = listener.local_addr();
    let address = address.map_err(|error| CliError::new(Exit::Error, error.to_string()))?;
    let told = config.advertised_peer(address).ok_or_else(|| {
        CliError::usage(format!("the other nodes cannot connect to {address}"))
            .hint("give the address that they can use with --advertise-peer HOST:PORT, or listen on one with --listen-peer HOST:PORT")
    })?;
    // The join request uses the node's own certificate as its TLS client certificate.
    let tls = config.tls.certs.as_deref().map(Tls::open).transpose()?.map(|tls| tls.api_client());
    let mut client = ClientConfig::new(vec![Endpoint::parse(&member)?]);
    client.tls = tls;
    let client = Client::new(client)?;
    let named = config
        .dump()
        .into_iter()
        .any(|setting| setting.key == "node.id" && setting.origin != Origin::Default);
    let id = named.then_some(config.node.id);
    if let Some(MemberAdded { id, cluster }) = existing_member(&client, &told, id).await? {
        note(&format!(
            "node {id} of cluster {cluster}, reached at {told}: a member already, so it only gets its data"
        ));
        write_marker(&marker, &told).map_err(|error| unwritable(config, &error))?;
        config.join_as(id, &cluster).map_err(|error| CliError::new(Exit::Error, error.to_string()))?;
        return Ok(Listeners { peer: Some(listener), api: None });
    }
    let understood = Level::supported_with(quorate_machine::MAX_FEATURE_LEVEL);
    let peer = told.clone();
    let add = AddMember {
        id,
        peer,
        voter: true,
        replaces: None,
        max_feature_level: Some(understood.machine.into()),
        max_engine_level: Some(understood.engine.into()),
    };
    write_marker(&marker, &add.peer).map_err(|error| unwritable(config, &error))?;
    let added = match client.add_member(&add).await {
        Err(error) if error.applied() == WasApplied::Unknown => found_added(&client, add, error).await?,
        Err(error @ ClientError::Refused { .. }) => {
            // The join was refused, so remove the marker file `JOINING` if this run created it.
            if asked_before.is_none() {
                let _ = std::fs::remove_file(&marker);
            }
            return Err(error.into());
        }
        told => told?,
    };
    note(&format!("node {} of cluster {}, reached at {told}", added.id, added.cluster));
    config
        .join_as(added.id, &added.cluster)
        .map_err(|error| CliError::new(Exit::Error, error.to_string()))?;
    Ok(Listeners { peer: Some(listener), api: None })
}

/// Refuses to start a node without `--join` if an earlier `--join` was not finished.
fn refuse_unfinished(config: &mut ServerConfig, marker: &Path) -> Result<(), CliError> {
    if marker.exists()
        && config.joined().map_err(|error| CliError::new(Exit::Error, error.to_string()))?.is_none()
    {
        let directory = config.node.data_dir.display();
        if !config.cluster.members.is_empty() {
            let what = format!(
                "cluster.members is set, but the data directory {directory} belongs to a node that joined a running cluster with --join"
            );
            return Err(CliError::usage(what).hint(
                "remove cluster.members from the settings, because the node knows the members from its data; set listen.api and listen.peer instead",
            ));
        }
        // Refuse to start. Without `--join`, this node would create a new cluster, but it may already be a member of the cluster that it tried to join.
        let what = format!("the data directory {directory} belongs to a node that was joining a cluster");
        return Err(CliError::new(Exit::Error, what).hint(
            "start it with --join and the address of a member, as before, or use another data directory",
        ));
    }
    Ok(())
}

/// Binds the socket on which this node listens for peers.
///
/// `asked_before` is the address that this node used in an earlier, interrupted attempt to join. The cluster may have registered that address. So if
/// `address` has port 0 (any port), the earlier port is tried first.
fn bind(address: &str, asked_before: Option<&str>) -> Result<TcpListener, CliError> {
    let port_of = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    if let Some((host, "0")) = address.rsplit_once(':')
        && let Some(port) = asked_before.and_then(port_of)
        && let Ok(listener) = bind_listener(&format!("{host}:{port}"))
    {
        return Ok(listener);
    }
    bind_listener(address)
        .map_err(|error| CliError::new(Exit::Error, format!("cannot listen on {address}: {error}")))
}

/// Writes the address of this node to the file JOINING, with an fsync.
fn write_marker(note: &Path, address: &str) -> std::io::Result<()> {
    if let Some(directory) = note.parent() {
        // Create the data directory with access for its owner only. A normal start of a node uses the same permissions.
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let mut file = File::create(note)?;
    file.write_all(address.as_bytes())?;
    file.sync_all()
}

/// The id of the member with this address, if there is one.
async fn member_at(client: &Client, peer: &str) -> Result<Option<u64>, ClientError> {
    let status = client.cluster().await?;
    let members = status.members.into_iter().map(|member| (member.id, member.peer));
    let mut all = members.chain(status.failed.into_iter().map(|member| (member.id, member.peer)));
    Ok(all.find(|(_, known)| known.as_deref() == Some(peer)).map(|(id, _)| id))
}

/// The member that this node is already: it has the address `peer` and, if given, the id `id`, and does not answer. Either `cluster add` or an
/// interrupted join has added it, or it has lost its disk. This needs no leader, because the cluster may need this node to elect one.
async fn existing_member(
    client: &Client,
    peer: &str,
    id: Option<u64>,
) -> Result<Option<MemberAdded>, CliError> {
    let status = status_when_up(client).await?;
    if let Some(running) = status.members.iter().find(|member| member.peer.as_deref() == Some(peer)) {
        let what = format!("node {} has the address {peer}, and is running", running.id);
        return Err(CliError::usage(what).hint("give this node another address with --advertise-peer"));
    }
    let mut silent = status.failed.iter().filter(|member| id.is_none_or(|id| id == member.id));
    let found = silent.find(|member| member.peer.as_deref() == Some(peer));
    Ok(found.zip(status.cluster).map(|(member, cluster)| MemberAdded { id: member.id, cluster }))
}

/// The status of the cluster. Waits while the member in `--join` is down, because nodes may start in any order.
async fn status_when_up(client: &Client) -> Result<ClusterStatus, ClientError> {
    // Other failures, such as a rejected certificate, do not pass by waiting.
    let is_down = |error: &ClientError| {
        let is_silent = |kind: &AttemptErrorKind| {
            matches!(kind, AttemptErrorKind::ConnectionRefused | AttemptErrorKind::TimedOut(_))
        };
        matches!(error, ClientError::NotAccepted { failures, .. } if failures.iter().all(|failure| is_silent(&failure.kind)))
    };
    let mut is_told = false;
    loop {
        match client.cluster().await {
            Err(error) if is_down(&error) => {
                if !std::mem::replace(&mut is_told, true) {
                    note(&format!("waiting for the member in --join: {error}"));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            status => return status,
        }
    }
}

fn unwritable(config: &ServerConfig, error: &std::io::Error) -> CliError {
    CliError::new(
        Exit::Error,
        format!("cannot write the data directory {}: {error}", config.node.data_dir.display()),
    )
}

/// Recovers from a join request whose answer was lost. Polls the cluster for a member with this node's address.
/// If one appears, repeats the join request with that member's id to get the answer. Otherwise returns the error `lost`.
async fn found_added(
    client: &Client,
    mut add: AddMember,
    lost: ClientError,
) -> Result<MemberAdded, ClientError> {
    note(&format!(
        "it is unknown whether the cluster has added this node ({lost}): looking for it among the members"
    ));
    let begin = Instant::now();
    loop {
        if let Some(id) = member_at(client, &add.peer).await? {
            add.id = Some(id);
            return client.add_member(&add).await;
        }
        if begin.elapsed() > JOIN_CONFIRM_TIMEOUT {
            return Err(lost);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The name of the marker file for an unfinished join. The file contains the peer address that the node announced to the cluster.
const MARKER_FILE: &str = "JOINING";
/// How long to wait for this node to appear as a member if the answer to its join request was lost.
/// It exceeds the leader's timeout for that request.
const JOIN_CONFIRM_TIMEOUT: Duration = Duration::from_secs(12);
/// The pause between two reads of the cluster's member list, while this node waits to appear in that list.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
