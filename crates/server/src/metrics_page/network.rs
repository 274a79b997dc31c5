//! Metrics of the traffic with other members.

use crate::state::ServerState;
use quorate_member::peer::Exposure;
use quorate_telemetry::metrics::exposition::{Exposition, label};
use quorate_telemetry::metrics::{Counter, PeerCounters, Transfers};
use std::sync::Arc;

pub(super) fn network(out: &mut Exposition, server: &ServerState) {
    let metrics = &server.metrics;
    let own_id = server.handle.identity().member_id;
    let peers: Vec<_> =
        metrics.peers.lock().iter().map(|(&id, counters)| (format!("{id:x}"), counters.clone())).collect();
    let pair = |id: &str| [label("Local", format!("{own_id:x}")), label("Remote", id)].join(",");
    out.gauge("etcd_network_active_peers", "The current number of active peer connections.")
        .show_each(peers.iter().map(|(id, counters)| (pair(id), counters.active.get())));
    let members = server.handle.reader().cluster().members();
    out.gauge("etcd_network_known_peers", "The current number of known peers.")
        .show_each(members.iter().map(|member| (pair(&format!("{:x}", member.id)), 1u64)));
    out.counter("etcd_network_disconnected_peers_total", "The total number of disconnected peers.")
        .show_each(peers.iter().map(|(id, counters)| (pair(id), counters.disconnections.get())));
    let counts = |direction: &'static str, counter: fn(&PeerCounters) -> &Counter| {
        peers.iter().map(move |(id, counters)| (label(direction, id), counter(counters).get()))
    };
    out.counter("etcd_network_peer_sent_bytes_total", "The total number of bytes sent to peers.")
        .show_each(counts("To", |peer| &peer.sent_bytes));
    out.counter("etcd_network_peer_received_bytes_total", "The total number of bytes received from peers.")
        .show_each(counts("From", |peer| &peer.received_bytes));
    out.counter("etcd_network_peer_sent_failures_total", "The total number of send failures from peers.")
        .show_each(counts("To", |peer| &peer.sent_failures));
    out.counter("etcd_network_peer_received_failures_total", "The total number of receive failures from peers.")
        .show_each(counts("From", |peer| &peer.received_failures));
    out.histogram("etcd_network_peer_round_trip_time_seconds", "Round-Trip-Time histogram between peers.")
        .show_each(peers.iter().map(|(id, counters)| (label("To", id), &counters.round_trip_seconds)));
    out.gauge(
        "quorate_network_peer_clock_ahead_seconds",
        "How far a peer's clock is ahead of this member's; below zero: behind.",
    )
    .show_each(peers.iter().map(|(id, peer)| (label("To", id), peer.clock_ahead_microseconds.get() as f64 / 1e6)));

    let exposure = server.trust.exposure();
    out.gauge(
        "quorate_peer_authority_shared",
        "1 if one certificate authority (CA) signs for clients and members, and no names are allowed.",
    )
    .show(u64::from(exposure == Some(Exposure::SharedCa)));
    out.gauge("quorate_peer_port_open", "1 if clients need a certificate, but callers of the peer port do not.")
        .show(u64::from(exposure == Some(Exposure::NoCertificates)));

    snapshots(out, &peers, "send", "To", "sends", |peer| &peer.snapshots_sent);
    snapshots(out, &peers, "receive", "From", "receives", |peer| &peer.snapshots_received);
}

/// Adds the metrics of snapshots in one direction. As in etcd, a member appears with its first snapshot.
fn snapshots(
    out: &mut Exposition,
    peers: &[(String, Arc<PeerCounters>)],
    verb: &str,
    direction: &str,
    noun: &str,
    transfers: impl Fn(&PeerCounters) -> &Transfers,
) {
    let name = |suffix: &str| format!("etcd_network_snapshot_{verb}_{suffix}");
    let known: Vec<(String, &Transfers)> = peers
        .iter()
        .map(|(id, counters)| (label(direction, id), transfers(counters)))
        .filter(|(_, it)| it.successes.get() + it.failures.get() > 0 || it.inflight.get() > 0)
        .collect();
    let lines = |value: fn(&Transfers) -> u64| known.iter().map(move |(labels, it)| (labels.clone(), value(it)));
    out.counter(&name("success"), &format!("Total number of successful snapshot {noun}"))
        .show_each(lines(|it| it.successes.get()));
    out.counter(&name("failures"), &format!("Total number of snapshot {verb} failures"))
        .show_each(lines(|it| it.failures.get()));
    out.gauge(&name("inflights_total"), &format!("Total number of inflight snapshot {noun}"))
        .show_each(lines(|it| u64::try_from(it.inflight.get()).unwrap_or(0)));
    out.histogram(&name("total_duration_seconds"), &format!("Total latency distributions of v3 snapshot {noun}"))
        .show_each(known.iter().map(|(labels, it)| (labels.clone(), &it.seconds)));
}
