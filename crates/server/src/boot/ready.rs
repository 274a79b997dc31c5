//! Makes a member ready to serve: it publishes its name and addresses to the cluster.

use super::users::AuthGate;
use quorate_daemon::notify_ready;
use quorate_member::peer::Transport;
use quorate_member::{MemberHandle, is_level_settled, until_level_settled};
use quorate_net::connection::Traffic;
use quorate_net::listen::Listener;
use quorate_net::socket::ListenAddr;
use quorate_net::tls::Security;
use quorate_proto::quoratepb::MemberPublish;
use quorate_proto::quoratepb::command::Operation;
use quorate_server_config::Config;
use quorate_store::meta::timeline::revision_clock;
use quorate_store::reader::StoreReader;
use std::io::IsTerminal;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// Pause before something that failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Election timeouts in which a leader is found if most members run.
const LEADER_WAIT_ELECTIONS: u32 = 3;

/// Whether a person who started the server at a terminal is told what to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// A few lines on a terminal's standard output.
    OnTerminal,
    /// Nothing beside the log: called as etcd.
    Silent,
}

/// An address of clients, as the log and the greeting name it.
pub(super) struct Served {
    address: ListenAddr,
    traffic: Traffic,
    insecurely: bool,
    securely: bool,
}

impl Served {
    pub(super) fn new(listener: &Listener, traffic: Traffic) -> Self {
        Self {
            address: listener.address.clone(),
            traffic,
            insecurely: !matches!(listener.security, Security::Tls(_)),
            securely: !matches!(listener.security, Security::Plain),
        }
    }
}

/// Replaces port 0 by the port that the first listener got, because clients take their endpoints from the member list.
fn fill_in_port(urls: &mut [String], served: &[Served]) {
    let Some(Served { address: ListenAddr::Ip(bound), .. }) = served.first() else { return };
    for url in urls {
        if let Some(host) = url.strip_suffix(":0").filter(|host| host.starts_with("http")) {
            *url = format!("{host}:{}", bound.port());
        }
    }
}

/// Whether the cluster has its feature level, and this member's name and addresses. Clients wait until then: a member list without
/// addresses would leave them without endpoints, and their requests would fail because there is no leader yet.
pub(super) fn is_published(reader: &StoreReader, member_id: u64) -> bool {
    is_level_settled(reader)
        && !reader.cluster().timeline().awaits_revision_bump
        && reader.cluster().members().iter().any(|member| member.id == member_id && !member.client_urls.is_empty())
}

/// The other members that this one is not connected to, as `NAME=URL`s.
fn missing(reader: &StoreReader, peers: &Transport, own_id: u64) -> String {
    let members = reader.cluster().members();
    let others = members.iter().filter(|member| member.id != own_id && peers.active_since(member.id).is_none());
    others.map(|member| format!("{}={}", member.name, member.peer_urls.join(","))).collect::<Vec<_>>().join(",")
}

/// Whether the member list has the name and addresses of `publish`.
fn is_known(reader: &StoreReader, publish: &MemberPublish) -> bool {
    !reader.cluster().timeline().awaits_revision_bump
        && reader.cluster().members().iter().any(|member| {
            member.id == publish.member_id && member.name == publish.name && member.client_urls == publish.client_urls
        })
}

/// Returns when a linearizable read shows the published name and addresses. The member's proposal may reach it inside a
/// snapshot, and then gets no reply.
async fn until_known(handle: &MemberHandle, publish: &MemberPublish) {
    while !is_known(handle.reader(), publish)
        || handle.read_barrier().await.is_err()
        || !is_known(handle.reader(), publish)
    {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Publishes this member's name and addresses. When it returns, the member has applied everything that was committed before.
async fn publish_member(handle: &MemberHandle, publish: &MemberPublish, peers: &Transport) {
    loop {
        let unix_us = revision_clock(quorate_go_compat::since_1970_ns(SystemTime::now()) / 1_000);
        let timed = MemberPublish { unix_us, ..publish.clone() };
        let proposed = tokio::select! {
            proposed = handle.propose(None, Operation::MemberPublish(timed)) => proposed,
            () = until_known(handle, publish) => return,
        };
        let Err(error) = proposed else { return };

        // A displaced member refuses at once, and has logged why.
        if !handle.is_displaced() {
            tracing::warn!(
                error = error.to_string(),
                "members-not-connected" = missing(handle.reader(), peers, publish.member_id),
                "failed to publish local member to cluster through raft: it is tried again until there is a leader"
            );
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Returns when a member that its cluster knows finds no leader for longer than an election takes.
async fn until_leaderless(handle: &MemberHandle, election: Duration) {
    loop {
        tokio::time::sleep(LEADER_WAIT_ELECTIONS * election).await;
        if handle.status().leader == 0 && is_published(handle.reader(), handle.identity().member_id) {
            return;
        }
    }
}

/// Publishes this member's name and addresses, and then starts to serve clients.
///
/// Clients wait until the member has applied what was committed when it started. Otherwise a watch from the current revision
/// would begin in the past, at revisions that may be compacted. Without a leader, the member serves its local data if
/// `permissions_are_certain`: no client may read what a quorum has forbidden.
pub(super) async fn become_ready(
    gate: AuthGate,
    mut config: Config,
    served: Vec<Served>,
    greeting: Greeting,
    ready: watch::Sender<bool>,
    peers: Transport,
    permissions_are_certain: bool,
) {
    fill_in_port(&mut config.clients.advertise_urls, &served);
    let handle = gate.handle.clone();
    let publish = MemberPublish {
        member_id: handle.identity().member_id,
        name: config.cluster.name.clone(),
        client_urls: config.clients.advertise_urls.clone(),
        ..MemberPublish::default()
    };
    {
        let publishing = publish_member(&handle, &publish, &peers);
        tokio::pin!(publishing);
        tokio::select! {
            () = &mut publishing => {}
            () = until_leaderless(&handle, Duration::from_millis(config.consensus.election_timeout_ms)) => {
                if !gate.is_open() {
                    tracing::warn!("there is no leader, and authentication is not enabled yet: no client is served");
                } else if permissions_are_certain {
                    tracing::warn!("there is no leader: clients are served what this member has, which may be old");
                    let _ = ready.send(true);
                    notify_ready();
                } else {
                    tracing::warn!(
                        "there is no leader, and the newest part of this member's log changes users or roles: no client is served \
                         before most members run and decide whether that counts"
                    );
                }
                publishing.await;
            }
        }
    }
    until_level_settled(handle.reader()).await;
    gate.open().await;

    // The send fails if the member has no client addresses.
    let _ = ready.send(true);
    let identity = handle.identity();
    tracing::info!(
        "local-member-id" = format!("{:x}", identity.member_id),
        "local-member-attributes" =
            format!("{{Name:{} ClientURLs:[{}]}}", config.cluster.name, publish.client_urls.join(" ")),
        "cluster-id" = format!("{:x}", identity.cluster_id),
        "published local member to cluster through raft"
    );
    tracing::info!("ready to serve client requests");
    notify_ready();
    for Served { address, traffic, insecurely, securely, .. } in &served {
        let address = address.to_string();
        if *insecurely {
            tracing::info!(
                traffic = traffic.name(),
                address,
                "serving client traffic insecurely; this is strongly discouraged!"
            );
        }
        if *securely {
            tracing::info!(traffic = traffic.name(), address, "serving client traffic securely");
        }
    }
    if greeting == Greeting::OnTerminal && std::io::stdout().is_terminal() {
        print!("{}", greeting_text(&config));
    }
}

/// What a person who started a member wants to know.
fn greeting_text(config: &Config) -> String {
    let data_dir = std::path::absolute(&config.directories.data).unwrap_or_else(|_| config.directories.data.clone());
    let url = config.clients.advertise_urls.first().map(String::as_str).unwrap_or_default();
    let program = std::env::args_os().next().unwrap_or_default();
    let program = program.to_string_lossy();
    let endpoints = if url == "http://localhost:2379" { String::new() } else { format!(" --endpoints={url}") };
    let mut lines = format!(
        "\nQuorate {} is ready.\n\n  data       {}\n  clients    {url}\n",
        quorate_net::version::QUORATE,
        data_dir.display()
    );
    if config.clients.http.gateway {
        lines.push_str(&format!("  dashboard  {url}/dashboard\n"));
    }
    lines.push_str(&format!("\nTry in another terminal:  {program} ctl{endpoints} put greeting hello\n"));
    if config.log.is_default {
        lines.push_str("Warnings and errors appear here. --log-level=info shows the whole log.\n");
    }
    lines + "\n"
}
