//! `--discovery-token`: the initial members register in a store with etcd's v3 API, either Quorate or etcd.
//!
//! The protocol is etcd's. The key `_config/size` below the token's prefix holds the size of the cluster. Each member puts
//! a key with its id, and its name and URLs as the value. The members that register first form the cluster.

use super::{Pauses, Registered, SIZE_MAX, WAIT_TIMEOUT, is_auto, own_entry, parse_size, settled};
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

/// Where etcd's members look.
const REGISTRY: &str = "/_etcd/registry";
/// Bytes of the list of members at the most.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Registers this member and waits for the others; all of them by name, each with its sorted peer URLs.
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
        balancer: Balancer::new(balancer, settings.endpoints.clone(), ANSWER_BYTES_MAX),
        settings,
        metadata: Mutex::default(),
        place: format!("{REGISTRY}/{}", settings.token),
    };
    registry.join(config).await.map_err(|reason| anyhow!("failed to join discovery cluster ({reason:#})"))
}

struct Registry<'a> {
    balancer: Balancer,
    settings: &'a RegistrySettings,
    /// Says who asks, once that is known.
    metadata: Mutex<HeaderMap>,
    /// What all keys of the token begin with.
    place: String,
}

impl Registry<'_> {
    async fn join(&self, config: &ClusterSettings) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
        self.reach().await?;
        self.log_in().await?;
        let (id, own) = own_entry(config, &self.settings.token);
        let own_key = format!("{}/members/{id}", self.place);
        let found = self.check(&own_key, is_auto(config)).await?;
        if is_auto(config) && found.members.len() >= found.size {
            return settled(found.members, found.size);
        }

        let put = PutRequest { key: own_key.clone().into(), value: own.clone().into(), ..PutRequest::default() };
        let _: PutResponse = self.ask(Method::Put, &put).await?;
        tracing::info!("memberKey" = own_key, "memberInfo" = own, "register member itself successfully");
        loop {
            let Registered { size, members, position } = self.check(&own_key, is_auto(config)).await?;
            if members.len() >= size {
                return settled(members, size);
            }
            tracing::info!(
                "clusterSize" = size as u64,
                "found-peers" = members.len() as u64,
                "waiting for peers from discovery service"
            );
            self.wait_for_change(position).await;
        }
    }

    /// Waits for the service, which may start later than its members; ends where waiting does not help.
    async fn reach(&self) -> anyhow::Result<()> {
        let mut pauses = Pauses::default();
        while let Err(unreachable) = self.balancer.connect().await {
            ensure!(!unreachable.is_refusal, "no connection to the discovery service: {}", unreachable.reason);
            pauses.pause(&unreachable.reason).await;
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
        let mut pauses = Pauses::default();
        loop {
            match self.once::<_, AuthenticateResponse>(Method::Authenticate, &request).await {
                Ok(answer) => {
                    let token = HeaderValue::try_from(answer.token).context("the service's token is none")?;
                    self.metadata.lock().insert("token", token);
                    return Ok(());
                }
                Err(status) if status.message == "etcdserver: authentication is not enabled" => return Ok(()),
                Err(status) if is_passing(&status) => pauses.pause(&status.message).await,
                Err(status) => bail!("--discovery-user {name}: {}", status.message),
            }
        }
    }

    /// Returns the registered members. Fails if others have taken all places, unless this member `may_join_later`.
    async fn check(&self, own_key: &str, may_join_later: bool) -> anyhow::Result<Registered<i64>> {
        let size_key = format!("{}/_config/size", self.place);
        let request = RangeRequest { key: size_key.clone().into(), ..RangeRequest::default() };
        let answer: RangeResponse = self.ask(Method::Range, &request).await?;
        let size = answer.kvs.first().with_context(|| {
            format!("discovery: size key not found: put the number of members at {size_key} of the discovery service")
        })?;
        let size = std::str::from_utf8(&size.value).ok().and_then(parse_size).with_context(|| {
            format!("discovery: size key is bad: {size_key} must hold a number from 1 to {SIZE_MAX}")
        })?;
        let (key, range_end) = self.members();
        let answer: RangeResponse =
            self.ask(Method::Range, &RangeRequest { key, range_end, ..RangeRequest::default() }).await?;
        let mut members: Vec<KeyValue> = answer.kvs.into_iter().filter(is_member).collect();
        members.sort_by_key(|member| member.create_revision);
        let is_among_first = members.iter().take(size).any(|member| member.key == own_key.as_bytes());
        ensure!(
            members.len() < size || is_among_first || may_join_later,
            "discovery: cluster is full: {size} others are registered. To join them, add this member with `member add`"
        );
        let members = members.iter().map(|member| String::from_utf8_lossy(&member.value).trim().to_owned()).collect();
        Ok(Registered { size, members, position: answer.header.map_or(0, |header| header.revision) })
    }

    /// The range of all members' keys.
    fn members(&self) -> (Bytes, Bytes) {
        // The byte that follows the slash ends the range.
        (format!("{}/members/", self.place).into(), format!("{}/members0", self.place).into())
    }

    /// Returns when somebody came, or after a while.
    async fn wait_for_change(&self, revision: i64) {
        let (key, range_end) = self.members();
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
            Pauses::default().pause(&status.message).await;
        }
    }

    /// Asks until there is an answer, or an error that stays.
    async fn ask<Q: Message, A: Message + Default>(&self, method: Method, request: &Q) -> anyhow::Result<A> {
        let mut pauses = Pauses::default();
        loop {
            match self.once(method, request).await {
                Ok(answer) => return Ok(answer),
                // It grew old while the others were waited for.
                Err(status) if status.message == "etcdserver: invalid auth token" && self.settings.user.is_some() => {
                    pauses.pause(&status.message).await;
                    self.log_in().await?;
                }
                Err(status) if is_passing(&status) => pauses.pause(&status.message).await,
                Err(status) => bail!("the discovery service refuses {}: {}", method.name(), status.message),
            }
        }
    }

    async fn once<Q: Message, A: Message + Default>(&self, method: Method, request: &Q) -> Result<A, Status> {
        let metadata = self.metadata.lock().clone();
        self.balancer.call(method, &metadata, request, self.settings.request_timeout).await
    }
}

/// A member's entry names it, as `NAME=URL`; whatever else lies there is none.
fn is_member(entry: &KeyValue) -> bool {
    let is_one = entry.value.contains(&b'=');
    if !is_one {
        let (key, value) = (String::from_utf8_lossy(&entry.key), String::from_utf8_lossy(&entry.value));
        tracing::warn!(
            "memberKey" = &*key,
            "memberInfo" = &*value,
            "invalid peer info returned from discovery service"
        );
    }
    is_one
}

/// Whether the same question may have an answer later.
fn is_passing(status: &Status) -> bool {
    matches!(
        status.code,
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted | Code::Aborted | Code::Canceled
    )
}
