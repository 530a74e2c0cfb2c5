//! Resolves tokens and client certificates to principals. A JSON Web Token goes to [`Provider`].
//!
//! The table of principals is replicated state. The registry publishes it on a watch channel while
//! it applies each change, so a lookup needs no round trip to the node and is never behind the
//! node's applied index. A node trusts its copy for at most [`MAX_TABLE_AGE`] before it confirms
//! with the leader that it is current, which bounds how long a partitioned node accepts a revoked
//! token.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use quorate::{Index, Node, NodeStatus, ReadError};
use quorate_api::access::Grant;
use quorate_api::problem::ProblemCode;
use quorate_machine::{Hash, Principals, Registry};
use quorate_tls::{Holder, PeerCertificate};
use tokio::sync::{Semaphore, watch};

use super::Caller;
use super::oidc::Provider;
use crate::error::{ApiError, Result};

/// How long a node trusts its table of principals without confirmation by the leader.
const MAX_TABLE_AGE: Duration = Duration::from_secs(1);
/// A margin on top of [`MAX_TABLE_AGE`] for nodes with slow clocks.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const PROPAGATION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// An eighth of the concurrent reads that a node accepts.
const MAX_CONFIRMATIONS: usize = 4_096;

pub(crate) struct Authenticator {
    node: Node<Registry>,
    principals: watch::Receiver<Principals>,
    /// The client certificates that are always operators (`access.operators`).
    operators: Vec<String>,
    /// `None` without an `oidc.issuer`.
    pub(crate) oidc: Option<Arc<Provider>>,
    started: Instant,
    /// When the table was last known to be current, in milliseconds since `started`; 0 if never.
    confirmed_ms: AtomicU64,
    /// Confirmations precede authentication, so anonymous clients could otherwise use up the node's
    /// reads.
    confirmations: Semaphore,
}

/// Makes `registry` publish its table of principals on the returned channel.
pub(crate) fn observed_registry(mut registry: Registry) -> (Registry, watch::Receiver<Principals>) {
    let (sender, receiver) = watch::channel(registry.principals());
    registry.observe_principals(move |principals| drop(sender.send_replace(principals.clone())));
    (registry, receiver)
}

impl Authenticator {
    pub(crate) fn new(
        node: Node<Registry>,
        principals: watch::Receiver<Principals>,
        operators: Vec<String>,
        oidc: Option<Provider>,
    ) -> Self {
        Authenticator {
            node,
            principals,
            operators,
            oidc: oidc.map(Arc::new),
            started: Instant::now(),
            confirmed_ms: AtomicU64::new(0),
            confirmations: Semaphore::new(MAX_CONFIRMATIONS),
        }
    }

    /// Identifies the sender of a request. A token takes precedence over a certificate.
    pub(crate) async fn authenticate(
        &self,
        certificate: Option<&PeerCertificate>,
        headers: &HeaderMap,
    ) -> Result<Caller> {
        let caller = self.identify(certificate, headers).await?;
        caller.check_expiry()?;
        Ok(caller)
    }

    async fn identify(
        &self,
        certificate: Option<&PeerCertificate>,
        headers: &HeaderMap,
    ) -> Result<Caller> {
        if let Some(token) = bearer_token(headers)? {
            // A JSON Web Token has three parts, and the tokens of `quorate token create` have one.
            if let Some(provider) = &self.oidc
                && token.split(|byte| *byte == b'.').count() == 3
            {
                return Box::pin(provider.authenticate(token)).await;
            }
            let token = Hash::of(&[token]);
            let table = self.principals().await?;
            let (name, principal) = table
                .by_token(token)
                .ok_or_else(|| unauthenticated("the token is invalid or revoked"))?;
            let caller = Caller::new(name, principal.grants.clone(), Some(token));
            return Ok(Caller { expires_ms: principal.expires_ms, ..caller });
        }
        let certificate = certificate
            .ok_or_else(|| unauthenticated("this node requires a client certificate or a token"))?;
        Ok(match &certificate.holder {
            // A lower role would protect nothing: a node can change the state through Raft anyway.
            Holder::Node(id) => Caller::new(&format!("node {id}"), vec![Grant::operator()], None),
            Holder::Client(name) if self.is_static_operator(name) => {
                Caller::new(name, vec![Grant::operator()], None)
            }
            Holder::Client(name) => match self.principals().await {
                Ok(table) => {
                    let principal = table.get(name).filter(|principal| principal.token.is_none());
                    let caller = Caller::new(name, self.certificate_grants(&table, name), None);
                    Caller { expires_ms: principal.and_then(|it| it.expires_ms), ..caller }
                }
                Err(error) => {
                    Caller { lookup_error: Some(error), ..Caller::new(name, Vec::new(), None) }
                }
            },
        })
    }

    /// Returns the table of principals, at most [`MAX_TABLE_AGE`] out of date.
    pub(crate) async fn principals(&self) -> Result<Principals, ReadError> {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX).max(1);
        let confirmed_ms = self.confirmed_ms.load(Ordering::Acquire);
        if confirmed_ms == 0
            || Duration::from_millis(now_ms.saturating_sub(confirmed_ms)) >= MAX_TABLE_AGE
        {
            let confirm = async {
                let _permit = self.confirmations.acquire().await;
                self.node.read(|_| ()).await
            };
            let confirmed = Box::pin(tokio::time::timeout(CONFIRM_TIMEOUT, confirm)).await;
            confirmed.unwrap_or(Err(ReadError::TimedOut))?;
            // A read proves only that the state was current when the read started.
            self.confirmed_ms.fetch_max(now_ms, Ordering::Release);
        }
        Ok(self.principals.borrow().clone())
    }

    /// Fails if the credential has expired, or if the key that signed it is no longer trusted. An
    /// attacker who has stolen a key chooses the expiry, so that alone would not end their watches.
    pub(crate) fn check_validity(&self, caller: &Caller) -> Result<()> {
        caller.check_expiry()?;
        let signer = self.oidc.as_ref().zip(caller.provider_key);
        signer.map_or(Ok(()), |(provider, key)| provider.remote.check_key(key))
    }

    /// Checks that the caller of a slow request still has the roles that it authenticated with.
    pub(crate) async fn recheck(&self, caller: &Caller) -> Result<()> {
        self.check_validity(caller)?;
        let table = match caller.token {
            Some(_) => self.principals().await?,
            // Use the local table for certificates, so that an election does not fail the request.
            None => self.principals.borrow().clone(),
        };
        self.check_unchanged(&table, caller)
    }

    /// Checks that `table` gives `caller` the roles that it authenticated with.
    pub(crate) fn check_unchanged(&self, table: &Principals, caller: &Caller) -> Result<()> {
        let is_unchanged = match caller.token {
            Some(token) => {
                table.by_token(token).is_some_and(|(_, found)| found.grants == caller.grants)
            }
            // A caller whose roles could not be looked up has none to lose.
            None if caller.lookup_error.is_some() || !self.is_in_table(caller) => true,
            None => self.certificate_grants(table, &caller.name) == caller.grants,
        };
        if is_unchanged {
            return Ok(());
        }
        let detail = format!("{} was revoked, or its roles have changed", caller.name);
        Err(ApiError::new(ProblemCode::Unauthenticated, detail, "reconnect"))
    }

    /// Waits until the change of the table at log index `index` is in effect on every node.
    pub(crate) async fn wait_for_propagation(&self, index: u64) {
        let applied_everywhere = async {
            loop {
                let members = self.node.cluster_status(MAX_TABLE_AGE).await;
                let has_applied = |status: &NodeStatus| status.applied_index >= Index(index);
                if members.iter().all(|member| member.status.as_ref().is_ok_and(has_applied)) {
                    return;
                }
                tokio::time::sleep(PROPAGATION_POLL_INTERVAL).await;
            }
        };
        // By then, unreachable nodes have stopped trusting their tables.
        let _ = tokio::time::timeout(MAX_TABLE_AGE + CLOCK_TOLERANCE, applied_everywhere).await;
    }

    /// Logs a warning if every client certificate has the operator role.
    pub(crate) async fn warn_if_unrestricted(&self) {
        if self.operators.is_empty()
            && self.node.ready().await.is_ok()
            && self
                .node
                .read(|registry| registry.principals())
                .await
                .is_ok_and(|table| table.is_empty())
        {
            tracing::warn!(
                "every client certificate has full access: list the operators in access.operators, and \
                 grant roles with `quorate token create`"
            );
        }
    }

    /// For a node without TLS: logs a warning once its state has principals. That happens if the
    /// certificates were forgotten at a restart, or after the restore of a backup.
    pub(crate) async fn warn_if_tokens_are_ignored(&self) {
        let mut principals = self.principals.clone();
        if principals.wait_for(|table| !table.is_empty()).await.is_ok() {
            tracing::warn!(
                "the cluster has tokens or roles, but this node checks none without TLS: every client \
                 has full access. Restart it with --certs DIR (tls.certs)"
            );
        }
    }

    /// Whether the table has any principal, as far as this node has applied the log.
    pub(crate) fn has_principals(&self) -> bool {
        !self.principals.borrow().is_empty()
    }

    pub(crate) fn is_static_operator(&self, name: &str) -> bool {
        self.operators.iter().any(|operator| operator == name)
    }

    pub(crate) fn has_static_operators(&self) -> bool {
        !self.operators.is_empty()
    }

    /// Whether the caller's roles come from the table of principals, and can therefore change.
    pub(crate) fn is_in_table(&self, caller: &Caller) -> bool {
        let is_static =
            caller.is_node() || caller.is_person() || self.is_static_operator(&caller.name);
        caller.token.is_some() || !is_static
    }

    fn certificate_grants(&self, table: &Principals, name: &str) -> Vec<Grant> {
        // Until the first operator is configured, every certificate is one.
        if self.operators.is_empty() && table.is_empty() {
            return vec![Grant::operator()];
        }
        let principal = table.get(name).filter(|principal| principal.token.is_none());
        principal.map(|principal| principal.grants.clone()).unwrap_or_default()
    }
}

fn bearer_token(headers: &HeaderMap) -> Result<Option<&[u8]>> {
    const SCHEME: &[u8] = b"Bearer ";
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let Some(value) = values.next() else { return Ok(None) };
    match (value.as_bytes().split_at_checked(SCHEME.len()), values.next()) {
        (Some((scheme, token)), None)
            if scheme.eq_ignore_ascii_case(SCHEME) && !token.trim_ascii().is_empty() =>
        {
            Ok(Some(token.trim_ascii()))
        }
        _ => Err(unauthenticated("the Authorization header must have the form `Bearer TOKEN`")),
    }
}

fn unauthenticated(detail: &str) -> ApiError {
    ApiError::new(
        ProblemCode::Unauthenticated,
        detail,
        "create a certificate with `quorate cert client NAME` and pass it with --certs (or `curl --cert … \
         --key …`), or create a token with `quorate token create NAME --role ROLE` and set QUORATE_TOKEN (or \
         send `Authorization: Bearer TOKEN`)",
    )
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    /// A script with an unset variable can register the hash of the empty token. That mistake must
    /// not open the cluster to every client.
    #[test]
    fn an_empty_token_is_refused() {
        for (header, is_accepted) in [("Bearer x", true), ("Bearer ", false), ("Bearer   ", false)]
        {
            let request = Request::builder().header("authorization", header).body(()).unwrap();
            assert_eq!(super::bearer_token(request.headers()).is_ok(), is_accepted, "`{header}`");
        }
    }
}
