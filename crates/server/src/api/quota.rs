//! `--quota-backend-bytes`: what would grow the store beyond it is refused, and the alarm is raised.
//!
//! Owns the waiting and the alarm. What fits is [`quorate_store::quota`]'s to say, and what is let through all the same,
//! because the cluster depends on it, [`quorate_store::reader::upkeep`]'s.

use crate::api::ClientSurface;
use parking_lot::Mutex;
use quorate_member::board::CallError;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use quorate_proto::quoratepb::V2Change;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::cluster_caller;
use quorate_store::error::Error;
use quorate_store::outcome::{Reply, ReplyBody};
use quorate_store::quota::{Admission, SHORTAGE, v2_bytes};
use quorate_store::reader::StoreReader;
use quorate_store::v2::Answer;
use std::time::{Duration, Instant};

/// The store's size as this member knows it.
pub(super) struct Quota {
    admission: Mutex<Admission>,
    started: Instant,
}

impl Default for Quota {
    fn default() -> Self {
        Self { admission: Mutex::default(), started: Instant::now() }
    }
}

impl ClientSurface {
    /// Returns when a write that costs `bytes` may be proposed. A write that costs nothing always may. `is_upkeep`: whether the write
    /// keeps the store about as large as it is; asked only when there is no room to grow.
    pub(super) async fn admit(&self, bytes: u64, is_upkeep: impl Fn(&StoreReader) -> bool) -> Result<(), Error> {
        if bytes == 0 {
            return Ok(());
        }
        let (limits, reader) = (self.backend.limits(), self.backend.reader());
        let (live_bytes, now_ms) = (reader.live_bytes(), self.quota.started.elapsed().as_millis() as u64);
        let let_through = |quota| self.quota.admission.lock().let_through(bytes, quota, now_ms, live_bytes);
        let used_bytes = if self.is_short(live_bytes) { None } else { let_through(limits.quota) };
        match used_bytes.map(|used_bytes| limits.quota.delay_ms(used_bytes)) {
            Some(0) => Ok(()),
            // In boxes, so that no call's future has room for what few of them need.
            Some(delay_ms) => {
                Box::pin(tokio::time::sleep(Duration::from_millis(delay_ms))).await;
                Ok(())
            }
            None if !limits.sticky_nospace
                && is_upkeep(reader)
                && let_through(limits.quota.with_reserve()).is_some() =>
            {
                Ok(())
            }
            None => Err(Box::pin(self.refuse_for_space()).await),
        }
    }

    /// Whether a member has no room for more. That another one has is known when it takes its alarm back; this one knows at once.
    fn is_short(&self, live_bytes: u64) -> bool {
        let (reader, own_id) = (self.backend.reader(), self.backend.identity().member_id);
        let is_another = |alarm: &AlarmMember| alarm.alarm == SHORTAGE && alarm.member_id != own_id;
        reader.is_short()
            && (!self.backend.limits().quota.has_room(live_bytes) || reader.own_alarms().iter().any(is_another))
    }

    /// Of a write without room. It raises the alarm, as operators expect of every such refusal.
    async fn refuse_for_space(&self) -> Error {
        let member_id = self.backend.identity().member_id;
        let alarm = if self.backend.limits().sticky_nospace { AlarmType::Nospace as i32 } else { SHORTAGE };
        if !self.backend.reader().own_alarms().contains(&AlarmMember { member_id, alarm }) {
            tracing::warn!(
                "quota-size-bytes" = self.backend.limits().quota.shown(),
                error = Error::NoSpace.to_string(),
                "message exceeded backend quota; raising alarm"
            );
            let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm };
            // The refusal stands whether or not the alarm could be raised; the next one tries again.
            let _ = self.backend.propose(Some(cluster_caller()), Operation::Alarm(request)).await;
        }
        Error::NoSpace
    }

    /// Replicates a change of the v2 tree on behalf of a client's connection, if there is room for it.
    pub(crate) async fn change_v2(&self, connection: u32, change: Box<V2Change>) -> Result<Answer, CallError> {
        self.admit(v2_bytes(&change), |_| false).await.map_err(CallError::Store)?;
        let proposed = self.backend.propose_noted(connection, None, None, Operation::V2Change(change));
        match proposed.await? {
            Reply { body: ReplyBody::V2(answer), .. } => Ok(*answer),
            _ => Err(CallError::TimedOut),
        }
    }
}
