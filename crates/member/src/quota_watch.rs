//! Warns before the store or a prefix reaches its quota, and clears the NOSPACE alarm once there is space again.
//!
//! [`quorate_store::meta::quota`] defines the stages, and `api-core/quota.rs` raises the alarm. Only alarms that the quota
//! raised are cleared: an alarm that an operator raised stays until it is disarmed. A member that is down or lags cannot see
//! that there is space again, so the leader clears its alarm. The member raises it again if it is still full when it has caught
//! up.

use crate::handle::MemberHandle;
use crate::peer::Transport;
use quorate_go_compat::escape;
use quorate_net::ticker;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use quorate_proto::quoratepb::Limit;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::limits::{self, is_same_limit};
use quorate_store::meta::quota::QUOTA_ALARM;
use std::time::Duration;

/// How often the store's size is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An alarm ends when so many checks in a row have seen room. A write that is larger than the last tenth of the quota raises it
/// in a store with room, and a single check could end it before that write's client has looked.
const CHECKS_TO_CLEAR: u32 = 2;
/// A member that compacts for its own writes has cleared its alarm before so many checks in a row have seen room.
const CHECKS_FOR_OTHERS: u32 = 4;

/// Checks the store's size for as long as the member runs.
pub(crate) async fn run(handle: MemberHandle, peers: Transport) {
    let (mut is_warned, mut warned_prefixes, mut checks_with_room) = (false, Vec::new(), 0);
    loop {
        ticker::tick(POLL_INTERVAL).await;
        warned_prefixes = warn_of_prefixes(&handle, &warned_prefixes);
        let quota = handle.limits().quota;
        let live_bytes = handle.reader().space().live_bytes();
        if quota.should_warn(handle.occupied_bytes()) != is_warned {
            is_warned = !is_warned;
            log_usage(is_warned, live_bytes, quota.bytes);
        }

        // The writes of a member of the previous release wait, unseen, for the leader to make room.
        let is_mixed = handle.reader().cluster().feature_level() < FeatureLevel::V0_9;
        let request_bytes = handle.limits().request_bytes_max as u64;
        if is_mixed && !quota.fits(live_bytes, request_bytes + request_bytes / 8) {
            make_room_for_others(&handle);
        }

        if handle.limits().sticky_nospace
            || !quota.has_headroom(handle.occupied_bytes())
            || handle.reader().health().is_quarantined()
        {
            checks_with_room = 0;
            continue;
        }

        checks_with_room = if handle.reader().space().has_quota_alarm() { checks_with_room + 1 } else { 0 };
        if (1..CHECKS_TO_CLEAR).contains(&checks_with_room) {
            continue;
        }

        // The alarm of a member without a retention stops all writes until the history has made room.
        if checks_with_room >= CHECKS_FOR_OTHERS {
            make_room_for_others(&handle);
        }

        for AlarmMember { member_id, alarm } in clearable_alarms(&handle, &peers) {
            let request = AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm };
            // If this proposal fails, the next poll tries again.
            if handle.propose(Some(cluster_caller()), Operation::Alarm(request)).await.is_ok() {
                tracing::info!(
                    "alarmed-member-id" = format!("{member_id:x}"),
                    "current-db-size-in-use-bytes" = live_bytes,
                    "quota-size-bytes" = quota.bytes,
                    "there is room again; took the NOSPACE alarm back"
                );
            }
        }
    }
}

fn make_room_for_others(handle: &MemberHandle) {
    if handle.is_leader() && !handle.reader().health().is_quarantined() {
        handle.request_room(handle.limits().quota.with_room_for_others(handle.occupied_bytes()));
    }
}

/// Returns the alarms that this member may clear when its own store is far enough below the quota.
fn clearable_alarms(handle: &MemberHandle, peers: &Transport) -> Vec<AlarmMember> {
    let own_id = handle.identity().member_id;
    let leads = handle.is_leader();
    let mut alarms = handle.reader().health().automatic_alarms();
    alarms.retain(|alarm| {
        let is_behind = peers.active_since(alarm.member_id).is_none() || handle.sees_lagging(alarm.member_id);
        let is_mine = alarm.member_id == own_id || (leads && is_behind);
        [AlarmType::Nospace as i32, QUOTA_ALARM].contains(&alarm.alarm) && is_mine
    });
    alarms
}

/// Returns the quotas of prefixes that are nearly used, and logs those that are not in `warned`.
fn warn_of_prefixes(handle: &MemberHandle, warned: &[Limit]) -> Vec<Limit> {
    let mut nearly_used = Vec::new();
    for status in handle.reader().access().limits().iter().filter(|status| limits::should_warn(status)) {
        let Some((limit, kind)) = limits::prefix_quota(status) else { continue };
        if !warned.iter().any(|known| is_same_limit(known, limit)) {
            tracing::warn!(
                prefix = escape(&limit.name),
                kind,
                used = status.used,
                quota = limit.amount,
                "a prefix is near or above its quota: delete keys there, or raise it with `quorate ctl limit set`"
            );
        }
        nearly_used.push(limit.clone());
    }
    nearly_used
}

fn log_usage(is_warned: bool, live_bytes: u64, quota_bytes: u64) {
    if is_warned {
        tracing::warn!(
            "current-db-size-in-use-bytes" = live_bytes,
            "quota-size-bytes" = quota_bytes,
            "the store is filling up: compact, delete keys, or raise --quota-backend-bytes before writes are refused"
        );
    } else {
        tracing::info!(
            "current-db-size-in-use-bytes" = live_bytes,
            "quota-size-bytes" = quota_bytes,
            "the store is well below its quota again"
        );
    }
}
