//! The maintenance service.

use crate::header::header_only;
use crate::kv::unexpected_reply;
use bytes::Bytes;
use quorate_api_core::{ApiState, Authorized, RepairWait, WriteBlocker};
use quorate_go_compat::duration_text;
use quorate_member::Defragmented;
use quorate_net::grpc::failure::{BAD_TRANSFEREE, NO_LEADER, NOT_LEADER};
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::version;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest,
    StatusResponse,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{StatusQuery, StatusQueryReply};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::error::Error;
use quorate_store::meta::quota::QUOTA_ALARM;
use quorate_store::meta::times::UnknownTime;
use quorate_store::mvcc::compaction_hashes::HashKv;
use quorate_store::reader::space::client_alarms;
use quorate_telemetry::metrics::Histogram;
use std::time::{Duration, Instant};

/// The size that an empty store reports. etcdctl divides by the size, and JSON would omit a zero.
const DATABASE_BYTES_MIN: u64 = 4096;

/// The time that a leader transfer may take in addition to two election timeouts.
const TRANSFER_EXTRA_TIMEOUT: Duration = Duration::from_secs(5);

const NO_SPACE_TO_DEFRAGMENT: &str =
    "no space left on device to rewrite the remaining files; free 32 MiB and try again";

pub(super) async fn alarm(call: &Authorized, request: AlarmRequest) -> Result<Bytes, Status> {
    let Ok(action) = AlarmAction::try_from(request.action) else {
        return Err(Status::new(Code::InvalidArgument, format!("etcdserver: unknown alarm action {}", request.action)));
    };
    let Ok(kind) = AlarmType::try_from(request.alarm) else {
        return Err(Status::new(Code::InvalidArgument, format!("etcdserver: unknown alarm type {}", request.alarm)));
    };

    let response = |revision: i64, alarms: Vec<AlarmMember>| {
        framed(&AlarmResponse { header: Some(call.header(revision)), alarms })
    };
    let reader = call.reader();
    match action {
        AlarmAction::Get => {
            call.member().read_barrier().await?;
            // `etcdctl endpoint health` lists the alarms to see whether the member can commit.
            call.member().write_barrier().await?;
            let alarms = reader.health().alarms().into_iter();
            let wanted = |alarm: &AlarmMember| kind == AlarmType::None || alarm.alarm == kind as i32;
            Ok(response(reader.revision(), alarms.filter(wanted).collect()))
        }
        AlarmAction::Activate | AlarmAction::Deactivate if kind == AlarmType::None => {
            Ok(header_only(&call.header(reader.revision())))
        }
        AlarmAction::Activate | AlarmAction::Deactivate => {
            let mut applied = call.propose(Operation::Alarm(request)).await?;
            // Clients see both etcd's NOSPACE and Quorate's own quota alarm as NOSPACE, so deactivate both.
            let quota_alarm = AlarmRequest { alarm: QUOTA_ALARM, ..request };
            if action == AlarmAction::Deactivate && kind == AlarmType::Nospace && reader.space().has_quota_alarm() {
                let further = call.propose(Operation::Alarm(quota_alarm)).await?;
                if let (ReplyBody::Alarms(alarms), ReplyBody::Alarms(more)) = (&mut applied.body, further.body) {
                    alarms.extend(more);
                }
            }
            match applied.body {
                ReplyBody::Alarms(alarms) => Ok(response(applied.revision, client_alarms(alarms))),
                body => Err(unexpected_reply(&body)),
            }
        }
    }
}

/// Returns the value that users see for the store's size, or for its size in use.
pub fn shown_size(bytes: u64) -> u64 {
    bytes.max(DATABASE_BYTES_MIN)
}

/// `question` is decoded from the same bytes as etcd's request, which has no fields of its own.
pub(super) async fn status(call: &Authorized, question: StatusQuery, _: StatusRequest) -> Result<Bytes, Status> {
    let StatusQuery { unix_s, release, revision } = question;
    let reader = call.reader();
    if unix_s != 0 {
        // Without the barrier, a lagging member would return its own last revision for a later time.
        call.member().read_barrier().await?;
        let mut answer = StatusQueryReply::default();
        match reader.times().revision_at(unix_s) {
            Ok(revision) => answer.revision = revision,
            Err(UnknownTime::Before(oldest)) => answer.oldest_unix_s = oldest.unwrap_or(0),
            Err(UnknownTime::Between(earlier, later)) => {
                (answer.earlier_unix_s, answer.later_unix_s) = (earlier, later)
            }
        }
        return Ok(framed(&answer));
    }

    if revision != 0 {
        return Ok(framed(&StatusQueryReply {
            unix_s: reader.times().time_of(revision).unwrap_or(0),
            ..StatusQueryReply::default()
        }));
    }

    if release {
        let release = version::QUORATE.to_owned();
        let warnings = call.api().warnings();
        // The revision is that of the data which the timeline began with. It tells a restore from a cluster that began empty.
        let (timeline, revision) = (reader.cluster().timeline().id, reader.cluster().timeline().parted_revision);
        return Ok(framed(&StatusQueryReply { release, warnings, timeline, revision, ..StatusQueryReply::default() }));
    }

    let stats = reader.stats();
    // Read the applied index before the commit index, so that it never exceeds the commit index in the response.
    let applied_index = reader.applied_index();
    let node = call.member().status();
    let downgrade_target = reader.cluster().downgrade_target();
    let errors = status_errors(call.api());
    Ok(framed(&StatusResponse {
        header: Some(call.header(stats.revision)),
        version: version::reported().to_owned(),
        db_size: shown_size(stats.disk_bytes) as i64,
        leader: node.leader,
        raft_index: call.member().commit_index(),
        raft_term: node.term,
        raft_applied_index: applied_index,
        errors,
        db_size_in_use: shown_size(stats.live_bytes) as i64,
        is_learner: node.is_learner,
        storage_version: version::storage(&reader.cluster().version()).to_owned(),
        db_size_quota: call.member().limits().quota.reported_bytes(),
        downgrade_info: Some(DowngradeInfo { enabled: !downgrade_target.is_empty(), target_version: downgrade_target }),
    }))
}

/// Returns the `errors` of a status response.
pub fn status_errors(api: &ApiState) -> Vec<String> {
    let text = |blocker| match blocker {
        WriteBlocker::NoLeader => NO_LEADER.message.into_owned(),
        WriteBlocker::Stall => "quorate: this member's disk or store hangs".to_owned(),
        WriteBlocker::Alarm(alarm) => alarm_text(&alarm),
        WriteBlocker::Refusal(status) => status.message.into_owned(),
    };
    api.write_blockers().into_iter().map(text).collect()
}

/// An alarm as etcd prints it.
pub fn alarm_text(alarm: &AlarmMember) -> String {
    match AlarmType::try_from(alarm.alarm) {
        Ok(kind) => format!("memberID:{} alarm:{}", alarm.member_id, kind.as_str_name()),
        Err(_) => format!("memberID:{} alarm:{}", alarm.member_id, alarm.alarm),
    }
}

/// Succeeds when no file of the store holds a compacted value. The work goes on if the caller stops waiting.
pub(super) async fn defragment(call: &Authorized, _: DefragmentRequest) -> Result<Bytes, Status> {
    let started = Instant::now();
    tracing::info!("starting defragment");

    // A follower that lags may not have the caller's compaction yet. Without a leader it does what it can, as etcd does.
    if call.member().status().leader != 0 {
        call.member().read_barrier().await?;
    }
    match call.member().defragment().await? {
        Defragmented::Complete => {}
        Defragmented::OutOfSpace => return Err(Status::new(Code::ResourceExhausted, NO_SPACE_TO_DEFRAGMENT)),
        Defragmented::BlockedByCorruption => return Err(quorate_store::error::Error::Corrupt.into()),
    }

    let took = started.elapsed();
    call.api().metrics.counts.defragment_seconds.observe(took.as_secs_f64());
    let bytes = call.reader().stats().disk_bytes;
    tracing::info!(took = duration_text(took), "current-db-size-bytes" = bytes, "finished defragment");
    let header = quorate_net::version::reports_next().then(|| call.header(call.reader().revision()));
    Ok(framed(&DefragmentResponse { header }))
}

/// Hashes the history on a blocking thread, because this reads all of it.
async fn hash_history(call: &Authorized, revision: i64, seconds: &Histogram) -> Result<HashKv, Status> {
    let (started, mut repair) = (Instant::now(), RepairWait::default());
    let hashed = loop {
        let reader = call.reader().clone();
        match call.read_on_blocking_thread(false, move || reader.hash_kv(revision)).await {
            Err(Error::Corrupt) if repair.should_retry(call.reader().repair().awaits_repair()) => repair.wait().await,
            hashed => break hashed,
        }
    };
    seconds.observe(started.elapsed().as_secs_f64());
    Ok(hashed?)
}

pub(super) async fn hash(call: &Authorized, _: HashRequest) -> Result<Bytes, Status> {
    let hashed = hash_history(call, 0, &call.api().metrics.counts.hash_seconds).await?;
    Ok(framed(&HashResponse { header: Some(call.header(hashed.revision)), hash: hashed.hash }))
}

pub(super) async fn hash_kv(call: &Authorized, request: HashKvRequest) -> Result<Bytes, Status> {
    // A compaction computes the hash for its own revision, so wait for a compaction that is still running.
    if request.revision <= call.reader().compact_revision() {
        call.member().wait_compacted(request.revision).await?;
    }
    let hashed = hash_history(call, request.revision, &call.api().metrics.counts.hash_revision_seconds).await?;
    Ok(framed(&HashKvResponse {
        header: Some(call.header(hashed.revision)),
        hash: hashed.hash,
        compact_revision: hashed.compact_revision,
        hash_revision: hashed.hash_revision,
    }))
}

pub(super) async fn move_leader(call: &Authorized, request: MoveLeaderRequest) -> Result<Bytes, Status> {
    let target = request.target_id;
    let own_id = call.member().identity().member_id;
    if call.member().status().leader != own_id {
        return Err(NOT_LEADER);
    }
    let members = call.reader().cluster().members();
    if !members.iter().any(|member| member.id == target && !member.is_learner) {
        return Err(BAD_TRANSFEREE);
    }

    if target != own_id {
        let mut changes = call.member().subscribe_status();
        call.member().transfer_leader(target);
        let timeout = 2 * call.api().settings.election_timeout + TRANSFER_EXTRA_TIMEOUT;
        let transferred = tokio::time::timeout(timeout, changes.wait_for(|status| status.leader == target)).await;
        if !matches!(transferred, Ok(Ok(_))) {
            return Err(Status::new(Code::Unknown, "etcdserver: request timed out, leader transfer took too long"));
        }
    }
    Ok(framed(&MoveLeaderResponse::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_printed_as_etcd_prints_them() {
        let alarm = AlarmMember { member_id: 7, alarm: AlarmType::Nospace as i32 };
        assert_eq!(alarm_text(&alarm), "memberID:7 alarm:NOSPACE");
    }
}
