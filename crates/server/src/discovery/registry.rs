//! `--discovery-token`: the initial members register in a store with etcd's v3 API, either Quorate or etcd.
//!
//! The protocol is etcd's. The key `_config/size` below the token's prefix holds the size of the cluster. Each member puts
//! a key with its id, and its name and URLs as the value. The members that register first form the cluster.

use super::{Backoff, Registered, SIZE_MAX, WAIT_TIMEOUT, initial_cluster, is_auto, own_entry, parse_size};
use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use quorate_net::client::balancer::{Balancer, BalancerSettings};
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::tls::{Protocol, TlsDialer};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use quorate_proto::method::Method;
use quorate_proto::mvccpb::KeyValue;
use quorate_server_config::{ClusterSettings, RegistrySettings};
use std::collections::BTreeMap;
use tokio::time::timeout;

/// The key prefix that etcd uses for discovery.
const REGISTRY_PREFIX: &str = "/_etcd/registry";
/// The maximum size of a response, which bounds the list of members.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Registers this member and waits for the others. Returns all members by name, each with its sorted peer URLs.
pub(super) async fn join(
    config: &ClusterSettings,
    settings: &RegistrySettings,
) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let dialer = TlsDialer::new(&settings.tls, Protocol::Http2).context("TLS of the discovery service")?;
    let balancer = BalancerSettings {
        tls: dialer.into(),
        dial_timeout: settings.dial_timeout,
        keep_alive: settings.keep_alive,
        pings_idle: false,
    };
    let registry = Registry {
        balancer: Balancer::new(balancer, settings.endpoints.clone(), RESPONSE_BYTES_MAX),
        settings,
        metadata: Mutex::default(),
        prefix: format!("{REGISTRY_PREFIX}/{}", settings.token),
    };
    registry.join(config).await.map_err(|reason| anyhow!("failed to join discovery cluster ({reason:#})"))
}

struct Registry<'a> {
    balancer: Balancer,
    settings: &'a RegistrySettings,
    /// The request metadata, which holds the auth token after the login.
    metadata: Mutex<HeaderMap>,
    /// The prefix of all keys of the discovery token.
    prefix: String,
}

impl Registry<'_> {
    async fn join(&self, config: &ClusterSettings) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
        self.connect().await?;
        self.log_in().await?;
        let (id, own) = own_entry(config, &self.settings.token);
        let own_key = format!("{}/members/{id}", self.prefix);
        let found = self.registered_members(&own_key, is_auto(config)).await?;
        if is_auto(config) && found.members.len() >= found.size {
            return initial_cluster(found.members, found.size);
        }

        let put = PutRequest { key: own_key.clone().into(), value: own.clone().into(), ..PutRequest::default() };
        let _: PutResponse = self.call_with_retries(Method::Put, &put).await?;
        tracing::info!("member-id" = id, "memberInfo" = own, "register member itself successfully");
        loop {
            let Registered { size, members, position } = self.registered_members(&own_key, is_auto(config)).await?;
            if members.len() >= size {
                return initial_cluster(members, size);
            }
            tracing::info!(
                "clusterSize" = size as u64,
                "found-peers" = members.len() as u64,
                "waiting for peers from discovery service"
            );
            self.wait_for_change(position).await;
        }
    }

    /// Waits for the service, which may start later than the members. Fails if a retry would not help.
    async fn connect(&self) -> anyhow::Result<()> {
        let mut backoff = Backoff::default();
        while let Err(unreachable) = self.balancer.connect().await {
            ensure!(!unreachable.is_refusal, "no connection to the discovery service: {}", unreachable.reason);
            backoff.wait(&unreachable.reason).await;
        }
        Ok(())
    }

    async fn log_in(&self) -> anyhow::Result<()> {
        if let Some(token) = &self.settings.auth_token {
            let token = HeaderValue::try_from(&token.0).context("the token for the discovery service is none")?;
            self.metadata.lock().insert("token", token);
        }
        let Some((name, password)) = &self.settings.user else { return Ok(()) };
        let request = AuthenticateRequest { name: name.clone(), password: password.0.clone() };
        let mut backoff = Backoff::default();
        loop {
            match self.call::<_, AuthenticateResponse>(Method::Authenticate, &request).await {
                Ok(response) => {
                    let token = HeaderValue::try_from(response.token).context("the service's token is none")?;
                    self.metadata.lock().insert("token", token);
                    return Ok(());
                }
                Err(status) if status.message == "etcdserver: authentication is not enabled" => return Ok(()),
                Err(status) if is_transient(&status) => backoff.wait(&status.message).await,
                Err(status) => bail!("--discovery-user {name}: {}", status.message),
            }
        }
    }

    /// Returns the registered members. Fails if the cluster is full without this member, unless it `may_join_later`.
    async fn registered_members(&self, own_key: &str, may_join_later: bool) -> anyhow::Result<Registered<i64>> {
        let size_key = format!("{}/_config/size", self.prefix);
        let request = RangeRequest { key: size_key.into(), ..RangeRequest::default() };
        let response: RangeResponse = self.call_with_retries(Method::Range, &request).await?;
        let size = response.kvs.first().with_context(|| {
            let key = format!("{REGISTRY_PREFIX}/TOKEN/_config/size");
            format!("discovery: size key not found: put the number of members at {key} of the discovery service")
        })?;
        let size = std::str::from_utf8(&size.value).ok().and_then(parse_size).with_context(|| {
            format!("discovery: size key is bad: _config/size must hold a number from 1 to {SIZE_MAX}")
        })?;

        let (key, range_end) = self.members_range();
        let response: RangeResponse =
            self.call_with_retries(Method::Range, &RangeRequest { key, range_end, ..RangeRequest::default() }).await?;
        let mut members: Vec<KeyValue> = response.kvs.into_iter().filter(is_member).collect();
        members.sort_by_key(|member| member.create_revision);
        let is_among_first = members.iter().take(size).any(|member| member.key == own_key.as_bytes());
        ensure!(
            members.len() < size || is_among_first || may_join_later,
            "discovery: cluster is full: {size} others are registered. To join them, add this member with `member add`"
        );
        let members = members.iter().map(|member| String::from_utf8_lossy(&member.value).trim().to_owned()).collect();
        Ok(Registered { size, members, position: response.header.map_or(0, |header| header.revision) })
    }

    /// The range of all members' keys.
    fn members_range(&self) -> (Bytes, Bytes) {
        // The byte that follows the slash ends the range.
        (format!("{}/members/", self.prefix).into(), format!("{}/members0", self.prefix).into())
    }

    /// Waits until the registered members change, or until a timeout.
    async fn wait_for_change(&self, revision: i64) {
        let (key, range_end) = self.members_range();
        let create =
            WatchCreateRequest { key, range_end, start_revision: revision + 1, ..WatchCreateRequest::default() };
        let request = framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let metadata = self.metadata.lock().clone();
        let waiting = async {
            let mut watch = self.balancer.open_stream(Method::Watch, &metadata, request).await?;
            while let Some(message) = watch.answers.next().await? {
                match WatchResponse::decode(message) {
                    Ok(response) if response.events.is_empty() && !response.canceled => {}
                    _ => break,
                }
            }
            Ok::<(), Status>(())
        };
        if let Ok(Err(status)) = timeout(WAIT_TIMEOUT, waiting).await {
            Backoff::default().wait(&status.message).await;
        }
    }

    /// Retries a call until it succeeds or fails permanently.
    async fn call_with_retries<Q: Message, A: Message + Default>(
        &self,
        method: Method,
        request: &Q,
    ) -> anyhow::Result<A> {
        let mut backoff = Backoff::default();
        loop {
            match self.call(method, request).await {
                Ok(response) => return Ok(response),
                // The token has expired during the wait for the other members.
                Err(status) if status.message == "etcdserver: invalid auth token" && self.settings.user.is_some() => {
                    backoff.wait(&status.message).await;
                    self.log_in().await?;
                }
                Err(status) if is_transient(&status) => backoff.wait(&status.message).await,
                Err(status) => bail!("the discovery service refuses {}: {}", method.name(), status.message),
            }
        }
    }

    async fn call<Q: Message, A: Message + Default>(&self, method: Method, request: &Q) -> Result<A, Status> {
        let metadata = self.metadata.lock().clone();
        self.balancer.call(method, &metadata, request, self.settings.request_timeout).await
    }
}

/// Returns whether an entry has the form `NAME=URL`, and warns about any other entry.
fn is_member(entry: &KeyValue) -> bool {
    let is_valid = entry.value.contains(&b'=');
    if !is_valid {
        let (key, value) = (String::from_utf8_lossy(&entry.key), String::from_utf8_lossy(&entry.value));
        tracing::warn!(
            "member-id" = key.rsplit('/').next(),
            "memberInfo" = &*value,
            "invalid peer info returned from discovery service"
        );
    }
    is_valid
}

/// Returns whether a retry may succeed.
fn is_transient(status: &Status) -> bool {
    matches!(
        status.code,
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted | Code::Aborted | Code::Canceled
    )
}
