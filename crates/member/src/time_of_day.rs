//! Follows the members' wall clocks, and tells the node the time of day. The leader's node then expires v2 keys.

use crate::cluster_clock::wall_ns;
use crate::handle::MemberHandle;
use crate::peer::Transport;
use quorate_consensus::api::Input;
use quorate_net::ticker;
use std::time::{Duration, Instant};

/// How often the clocks and the next v2 deadline are checked. etcd checks v2 deadlines at the same interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Updates the cluster's time of day and reports it to the node, forever.
pub(crate) async fn run(handle: MemberHandle, peers: Transport) {
    let config = peers.config();
    loop {
        let v2_deadline_ns = handle.reader().v2().next_deadline_ns();
        let (now, at_ms) = (Instant::now(), handle.now_ms());
        let members = handle.reader().cluster().members();
        let voters = members.iter().filter(|member| !member.is_learner).count();
        // Replicas may be many and far away, and must not outvote the voters' clocks.
        let sources = members.iter().filter(|member| !member.is_replica).map(|member| member.id);
        config.cluster_clock.sync_time_of_day(now, wall_ns(), peers.clocks_ns(now, sources), voters);

        // Without deadlines nothing is urgent, and an idle node is not woken for it.
        let input = Input::TimeOfDay { unix_ns: config.cluster_clock.now_ns(now), at_ms, v2_deadline_ns };
        if v2_deadline_ns.is_some() {
            config.mailbox.post(input);
        } else {
            config.mailbox.post_quietly(input);
        }

        config.metrics.sample_self_stats(handle.status().leader);
        ticker::tick(POLL_INTERVAL).await;
    }
}
