//! The peer port. It answers a few HTTP requests of tools, and accepts the connections of other members.

use super::frame::{FrameError, FrameReader};
use super::handlers::{Handlers, Services};
use super::headers::{hex_header, text_header, timeline_of, timeline_text};
use super::impairment::{IMPAIRMENT_HEADER, Impairment};
use super::link::{Incoming, Link};
use super::rejection::Rejection;
use super::release::Release;
use super::responses::{PeerResponse, json, members_json, method_not_allowed, text, with_header};
use super::stream::StreamReader;
use super::transport::{Task, Transport};
use super::trust::{Caller, Claim, Sender};
use super::{
    APPLIED_HEADER, CERTIFICATE_HEADER, CLUSTER_HEADER, CLUSTER_LEVEL_HEADER, CONTROL_PATH, ETCD_CLUSTER_HEADER,
    FINGERPRINT_HEADER, FROM_HEADER, JOIN_PATH, KEY_HEADER, LEVEL_HEADER, LISTED_HEADER, PROCESS_HEADER, PROOF_HEADER,
    PROTOCOL, RECOVERY_PATH, REVERSE_PATH, SEEN_MEMBERS_HEADER, SIGNATURE_HEADER, SNAPSHOT_PATH, STREAM_PATH,
    TAKEOVER_PATH, TIMELINE_HEADER, TO_HEADER, URLS_HEADER, VERSION_HEADER, snapshot,
};
use bytes::Bytes;
use http::header::{ALLOW, CONNECTION, ORIGIN, UPGRADE};
use http::{Method, Request, StatusCode};
use hyper::body::Incoming as Body;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use prost::Message;
use quorate_consensus::wire;
use quorate_go_compat::Timestamp;
use quorate_net::client::connect::set_socket_options;
use quorate_net::listen::Listener;
use quorate_net::reply::version_text;
use quorate_net::tls::{Handshakes, Stream};
use quorate_proto::quoratepb::{TakeoverReport, TakeoverRunning, peer_message, takeover_report};
use quorate_recovery_rules::fencing::{Certainty, FencingDecision, report_to_peer};
use quorate_recovery_rules::start;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::store::EMPTY_FINGERPRINT;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Maximum number of connections to the peer port, not counting upgraded ones. At the limit, a new connection closes the
/// oldest.
pub(super) const CONNECTIONS_MAX: usize = 256;
/// Maximum lifetime of a connection that is not upgraded, however many requests it carries.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(3600);
/// Longest wait for a request's head.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts to post a message while the node's mailbox is full.
const FULL_PAUSE: Duration = Duration::from_millis(1);
/// Pause after a failed accept (out of file descriptors).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The paths that reveal no stored data. Every other path, including any that is added later, is for members only.
const PUBLIC_PATHS: [&str; 6] = ["/members", "/version", "/raft", "/raft/probing", "/downgrade/enabled", TAKEOVER_PATH];

/// Serves a peer listener. Runs until it is aborted.
pub(super) async fn serve(listener: Listener, transport: Transport, services: Services) {
    let handlers = Arc::new(Handlers::new(services));
    let limiter = Arc::new(Handshakes::with_bounds(CONNECTIONS_MAX, CONNECTION_TIMEOUT));
    loop {
        let (connection, remote) = match listener.socket.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(error = error.to_string(), "cannot accept a connection on the peer port");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if set_socket_options(&connection).is_err() {
            continue;
        }
        let (transport, handlers) = (transport.clone(), handlers.clone());
        let (security, limiter) = (listener.security.clone(), limiter.clone());
        tokio::spawn(async move {
            let Some(accepted) = security.accept(connection, remote).await else { return };
            let caller = transport.config().trust.caller(&accepted.stream);
            let (caller, transport, handlers) = (&caller, &transport, &*handlers);
            let service = service_fn(move |request: Request<Body>| async move {
                Ok::<_, Infallible>(with_identity_headers(
                    respond(request, caller, transport, handlers).await,
                    transport,
                ))
            });
            let serving = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_TIMEOUT)
                .serve_connection(TokioIo::new(accepted.stream), service)
                .with_upgrades();
            // An error here concerns only this client, so it is ignored.
            let _ = limiter.run(serving).await;
        });
    }
}

/// Authorizes and serves a request on a connection that this member has accepted.
async fn respond(request: Request<Body>, caller: &Caller, transport: &Transport, handlers: &Handlers) -> PeerResponse {
    let (config, path) = (transport.config(), request.uri().path());
    if request.headers().contains_key(ORIGIN) {
        return text(StatusCode::FORBIDDEN, "the peer port serves no web page\n".to_owned());
    }
    if [JOIN_PATH, RECOVERY_PATH].contains(&path) {
        // These requests carry their credentials in the body, so their handler authorizes them.
        return handlers.handle_join_or_recovery(request, caller, transport).await;
    }

    let from = hex_header(request.headers(), FROM_HEADER).unwrap_or(0);
    let header = |name| text_header(request.headers(), name).unwrap_or_default();
    let sender = Sender {
        id: from,
        urls: header(URLS_HEADER),
        proof: header(PROOF_HEADER),
        signature: header(SIGNATURE_HEADER),
        key: config.keyring.as_ref().and_then(|keyring| keyring.key_of(from)),
    };
    let claim = match path {
        REVERSE_PATH => Claim::Reverse(sender),
        _ if PUBLIC_PATHS.contains(&path) => Claim::Public,
        _ => Claim::Member(sender),
    };
    match config.trust.permit(caller, claim, &config.reader.cluster().members()) {
        Ok(()) if Handlers::handles(path) => handlers.handle(request, transport).await,
        Ok(()) => route_request(request, transport, Origin::Peer),
        // The member table does not list the host of a removed member, but that member must still learn that it has to exit.
        Err(_) if config.reader.cluster().is_removed(from) => reject(Rejection::Removed, request.headers(), transport),
        Err(reason) => {
            log_refusal("refused a caller of the peer port that is no member", reason, request.headers(), transport);
            text(StatusCode::FORBIDDEN, format!("{reason}\n"))
        }
    }
}

/// The side that opened the connection on which a request arrives.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The sender of the request opened it.
    Peer,
    /// This member opened it as a reverse connection for the peer with this id.
    Reverse { peer: u64 },
}

/// Serves a request on a reverse connection that this member has opened for `peer`. The peer's certificate was checked when
/// this member connected to the peer's URL.
pub(super) fn respond_reversed(request: Request<Body>, transport: &Transport, peer: u64) -> PeerResponse {
    with_identity_headers(route_request(request, transport, Origin::Reverse { peer }), transport)
}

/// Adds the headers that identify this member and its cluster to a response.
fn with_identity_headers(response: PeerResponse, transport: &Transport) -> PeerResponse {
    let response = with_header(response, ETCD_CLUSTER_HEADER, &format!("{:x}", transport.config().cluster_id));
    let response =
        with_header(response, CLUSTER_LEVEL_HEADER, &transport.config().reader.cluster().feature_level().0.to_string());
    let response = with_header(response, LEVEL_HEADER, &FeatureLevel::NEWEST.0.to_string());
    let response = with_header(response, FINGERPRINT_HEADER, &format!("{:x}", transport.fingerprint()));

    let config = transport.config();
    let response = with_header(response, PROCESS_HEADER, &format!("{:x}", config.process));
    let optional = [
        (CERTIFICATE_HEADER, config.dialer.separate_certificate().map(|own| own.digest())),
        (IMPAIRMENT_HEADER, Impairment::of(config).map(|impairment| impairment.name().to_owned())),
        (KEY_HEADER, config.keyring.as_ref().map(|keyring| keyring.public_key())),
        (LISTED_HEADER, config.trust.vouched_urls(&config.reader.cluster().members())),
    ];
    let response = optional.into_iter().fold(response, |response, (name, value)| match value {
        Some(value) => with_header(response, name, &value),
        None => response,
    });
    with_header(response, VERSION_HEADER, quorate_net::version::QUORATE)
}

fn route_request(request: Request<Body>, transport: &Transport, origin: Origin) -> PeerResponse {
    let reader = &transport.config().reader;
    match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/members") => {
            let heard: Vec<String> = transport.seen_members().iter().map(|id| format!("{id:x}")).collect();
            // The index is read first, so that the list is at least that new.
            let applied_index = reader.applied_index().to_string();
            let response = with_header(json(members_json(reader)), APPLIED_HEADER, &applied_index);
            let response = with_header(response, TIMELINE_HEADER, &timeline_text(transport.timeline()));
            with_header(response, SEEN_MEMBERS_HEADER, &heard.join(","))
        }
        (&Method::GET | &Method::HEAD, "/version") => json(version_text(&reader.cluster().version())),
        (_, "/members" | "/version") => method_not_allowed(),
        (&Method::POST, STREAM_PATH) => upgrade(request, transport, origin, Purpose::Messages),
        (&Method::POST, CONTROL_PATH) => upgrade(request, transport, origin, Purpose::Control),
        (&Method::POST, SNAPSHOT_PATH) => upgrade(request, transport, origin, Purpose::Snapshot),
        (&Method::POST, REVERSE_PATH) => upgrade(request, transport, origin, Purpose::Reverse),
        (&Method::POST, TAKEOVER_PATH) => text(StatusCode::OK, takeover_report(transport).encode_to_vec()),
        // Tell an etcd member why its messages are refused.
        (&Method::POST, "/raft") => text(StatusCode::PRECONDITION_FAILED, "incompatible version\n"),
        (_, "/raft") => with_header(method_not_allowed(), ALLOW, "POST"),
        // etcd's members probe each other at this path, and health checks use it too.
        (_, "/raft/probing") => {
            let now = Timestamp::of(SystemTime::now()).for_line();
            json(format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"))
        }
        (&Method::GET | &Method::HEAD, "/downgrade/enabled") => {
            text(StatusCode::OK, (!reader.cluster().downgrade_target().is_empty()).to_string())
        }
        _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
    }
}

/// Describes this member to one that still has etcd's files.
fn takeover_report(transport: &Transport) -> TakeoverReport {
    let (config, cluster) = (transport.config(), transport.config().reader.cluster());
    let running =
        TakeoverRunning { first_revision: cluster.timeline().parted_revision, heard: transport.seen_members() };
    TakeoverReport {
        cluster_id: config.cluster_id,
        member_id: config.member_id,
        members: cluster.members(),
        state: Some(takeover_report::State::Running(running)),
    }
}

#[derive(Clone, Copy)]
enum Purpose {
    /// The main connection for the sender's messages.
    Messages,
    /// The connection for messages that must not queue up behind log entries.
    Control,
    /// The transfer of one snapshot.
    Snapshot,
    /// A reverse connection, on which this member sends its own requests to the sender.
    Reverse,
}

fn upgrade(mut request: Request<Body>, transport: &Transport, origin: Origin, purpose: Purpose) -> PeerResponse {
    let config = transport.config();
    let from = match validate_upgrade(request.headers(), transport, origin) {
        Ok(from) => from,
        Err(rejection) => return reject(rejection, request.headers(), transport),
    };
    let process = process_of(request.headers());
    let upgraded = hyper::upgrade::on(&mut request);
    let transport_of_task = transport.clone();
    let runtime = match purpose {
        Purpose::Messages | Purpose::Control | Purpose::Reverse => &config.runtime,
        Purpose::Snapshot => &config.bulk_runtime,
    };
    let task = runtime.spawn(async move {
        let Ok(upgraded) = upgraded.await else { return };
        let Ok(parts) = upgraded.downcast::<TokioIo<Stream>>() else { return };
        let Some(link) = transport_of_task.link(from) else { return };
        let stream = parts.io.into_inner();
        let frames = FrameReader::new(&parts.read_buf, transport_of_task.config().frame_bytes_max);
        match purpose {
            Purpose::Messages => {
                let incoming = match origin {
                    Origin::Peer => Incoming::Direct,
                    Origin::Reverse { .. } => Incoming::Reverse,
                };
                let number = link.incoming_opened(incoming);
                receive_messages(StreamReader::new(stream), frames, &link, &transport_of_task).await;
                link.incoming_lost(number);
            }
            Purpose::Control => {
                let _open = link.control_opened();
                receive_messages(StreamReader::new(stream), frames, &link, &transport_of_task).await;
            }
            Purpose::Snapshot => snapshot::receive(stream, frames, &link, transport_of_task.config()).await,
            Purpose::Reverse => link.offers().hold(stream, &parts.read_buf, || link.trigger_recheck()).await,
        }
    });
    match purpose {
        Purpose::Messages => transport.replace_main_reader(from, process, Task(task.abort_handle())),
        Purpose::Control => transport.replace_control_reader(from, Task(task.abort_handle())),
        Purpose::Reverse => transport.replace_offer(from, Task(task.abort_handle())),
        Purpose::Snapshot => {}
    }
    let response = with_header(text(StatusCode::SWITCHING_PROTOCOLS, Bytes::new()), CONNECTION, "Upgrade");
    with_header(response, UPGRADE, PROTOCOL)
}

fn reject(rejection: Rejection, headers: &http::HeaderMap, transport: &Transport) -> PeerResponse {
    let reason = rejection.to_string();
    log_refusal(rejection.log_message(), &reason, headers, transport);
    text(rejection.status(), format!("{reason}\n"))
}

fn log_refusal(message: &str, reason: &str, headers: &http::HeaderMap, transport: &Transport) {
    if transport.should_log_refusal() {
        let from = headers.get(FROM_HEADER).map(|value| value.as_bytes().escape_ascii().to_string());
        tracing::warn!("remote-peer-id" = from.unwrap_or_default(), reason, "{message}");
    }
}

/// Returns the id of the sender's process, or 0 if it names none.
fn process_of(headers: &http::HeaderMap) -> u64 {
    hex_header(headers, PROCESS_HEADER).unwrap_or(0)
}

/// Validates an upgrade request, and registers its sender with the transport. Returns the sender's member id.
fn validate_upgrade(headers: &http::HeaderMap, transport: &Transport, origin: Origin) -> Result<u64, Rejection> {
    let header = |name: &str| text_header(headers, name);
    let id = |name: &str| hex_header(headers, name);
    if header("upgrade") != Some(PROTOCOL) {
        return Err(Rejection::IncompatibleVersion);
    }
    let (Some(cluster), Some(from), Some(to)) = (id(CLUSTER_HEADER), id(FROM_HEADER), id(TO_HEADER)) else {
        return Err(Rejection::IncompatibleVersion);
    };
    if cluster != transport.config().cluster_id {
        return Err(Rejection::ClusterMismatch);
    }
    if transport.config().reader.cluster().is_removed(from) {
        return Err(Rejection::Removed);
    }
    let (own, timeline) = (transport.timeline(), timeline_of(headers));
    let fits_fingerprint = transport.accepts_fingerprint(id(FINGERPRINT_HEADER).unwrap_or(0));
    let (decision, succession) =
        (transport.config().removal.fencing_decision(), transport.config().reader.cluster().succession());
    match report_to_peer(own.id, decision, &succession, timeline.id) {
        Some(Certainty::Certain) => return Err(Rejection::Superseded),
        Some(Certainty::Unconfirmed) => return Err(Rejection::SupersededUnconfirmed),
        None => {}
    }
    // If the fingerprints differ too and either timeline has no id yet, report the fingerprints instead (below). That error's
    // advice is meant for members that have not run together yet.
    if !own.may_equal(timeline) && (fits_fingerprint || own.id != 0 && timeline.id != 0) {
        if to == transport.config().member_id && timeline.id != 0 {
            give_way_if_wiped(from, transport);
        }
        return Err(Rejection::TimelineMismatch);
    }
    if to != transport.config().member_id || matches!(origin, Origin::Reverse { peer } if peer != from) {
        return Err(Rejection::MemberMismatch);
    }
    if !fits_fingerprint {
        return Err(Rejection::FingerprintMismatch);
    }
    Release::of(headers).check(transport.config().reader.cluster().feature_level())?;
    if transport.is_duplicate_process(from, process_of(headers)) {
        return Err(Rejection::DuplicateProcess);
    }
    if !transport.register_peer(from, header(URLS_HEADER).unwrap_or("")) {
        return Err(Rejection::UnknownMember);
    }
    transport.note_timeline(from, timeline);
    Ok(from)
}

/// Stops serving if a member of an older cluster knows this one, which has lost its data and has bootstrapped that cluster again.
fn give_way_if_wiped(from: u64, transport: &Transport) {
    let (config, cluster) = (transport.config(), transport.config().reader.cluster());
    let is_new = config.first_timeline.id == 0 && cluster.fingerprint() <= EMPTY_FINGERPRINT;
    if start::has_bootstrapped_again(is_new.then(|| config.started.elapsed().as_secs()), &cluster.membership())
        && config.removal.fencing_decision() != FencingDecision::Fence
    {
        tracing::error!(
            "remote-peer-id" = format!("{from:x}"),
            advice = "if this member has lost its data, move its new data directory aside, and replace it (`quorate ctl member \
                      replace`). If the new cluster is meant, stop the old members, and start once with --force-new-cluster",
            "this member has bootstrapped an empty cluster, but an older one with the same ID knows it; it stops serving"
        );
        config.removal.record_fencing_decision(FencingDecision::Fence);
    }
}

async fn receive_messages(mut stream: StreamReader, mut frames: FrameReader, link: &Link, transport: &Transport) {
    let from = link.peer();
    match receive_until_end(&mut stream, &mut frames, from, transport, link).await {
        Ok(()) | Err(FrameError::Io(_)) => {}
        Err(error) => {
            link.counters().received_failures.increment();
            tracing::warn!(
                "remote-peer-id" = format!("{from:x}"),
                error = error.to_string(),
                "closed a peer's connection: it sent garbage"
            );
        }
    }
}

async fn receive_until_end(
    stream: &mut StreamReader,
    frames: &mut FrameReader,
    from: u64,
    transport: &Transport,
    link: &Link,
) -> Result<(), FrameError> {
    while let Some(payload) = frames.next(stream).await? {
        let bytes = payload.len();
        link.counters().received_bytes.add(bytes as u64);
        let message = wire::peer_message(payload)?;
        match message.kind {
            Some(peer_message::Kind::Probe(probe)) => {
                link.handle_probe(probe);
                continue;
            }
            // An empty message only asks for a receipt. The node must not get it, because it would count as a message from the
            // peer's node.
            None => continue,
            Some(_) => {}
        }
        if wire::is_append(&message) {
            transport.config().metrics.appends_received.count(bytes);
        }
        let mailbox = &transport.config().mailbox;
        // Stop reading while the mailbox is full. That puts backpressure on the sender.
        while !mailbox.has_peer_capacity(bytes) {
            tokio::time::sleep(FULL_PAUSE).await;
        }
        mailbox.post_peer(from, message, bytes);
    }
    Ok(())
}
