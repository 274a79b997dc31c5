//! The flags of `quorate recover`, as far as the rules need them.

use crate::member_report::MemberReport;
use crate::peer_error::PeerError;

/// The flags that affect a decision.
#[derive(Clone, Debug, Default)]
pub struct RecoveryFlags {
    /// `--from`.
    pub from: Option<String>,
    /// Whether `--to` is given.
    pub has_target: bool,
    /// Whether `--to` names an earlier state than the backup's end.
    pub goes_back: bool,
    /// `--lost`.
    pub lost: Vec<String>,
    /// `--fence`: the clusters that may be stopped although they serve.
    pub may_fence: Vec<u64>,
    /// `--lock-pause`. Without it, the pause follows the TTLs of the locks.
    pub lock_pause_s: Option<i64>,
    /// `--drill`.
    pub is_drill: bool,
    /// `--undo`.
    pub is_undo: bool,
}

impl RecoveryFlags {
    /// Whether `--fence` allows the recovery to stop the cluster with this id.
    pub fn fences(&self, fence_id: u64) -> bool {
        fence_id != 0 && self.may_fence.contains(&fence_id)
    }

    /// Whether the operator wants other data than the newest, or a copy. There is no other reason to replace a cluster that
    /// serves.
    pub fn may_replace_serving(&self) -> bool {
        self.from.is_some() || self.has_target || self.is_drill || self.is_undo
    }

    /// Returns the flags for a run that has found these members. A drill may stop the clusters that earlier drills have made, as
    /// if `--fence` named them, so that the same command can be repeated every night.
    pub fn with_earlier_drills(&self, found: &[MemberReport]) -> Self {
        let drills = found.iter().filter(|member| self.replaces_drill_of(member));
        Self {
            may_fence: self.may_fence.iter().copied().chain(drills.map(MemberReport::fence_id)).collect(),
            ..self.clone()
        }
    }

    /// Whether this is a drill, and the member has the data of an earlier one.
    pub fn replaces_drill_of(&self, member: &MemberReport) -> bool {
        self.is_drill && member.is_drill()
    }

    /// Treats the members that `--lost` names as unreachable, so that none of them joins just because it happens to answer. A
    /// member with a leader keeps its report, which refuses the recovery, unless this is a drill or `--fence` names its
    /// cluster. A member of an earlier drill always takes part, since it would otherwise serve beside the new drill.
    pub fn without_lost(&self, mut reports: Vec<MemberReport>) -> Vec<MemberReport> {
        for member in
            reports.iter_mut().filter(|member| member.answer.is_ok() && self.lost.contains(&member.member.name))
        {
            let may_leave_out = !member.has_leader() || self.is_drill || self.fences(member.fence_id());
            if may_leave_out && !self.replaces_drill_of(member) {
                member.answer = Err(PeerError::NamedAsLost);
            }
        }
        reports
    }
}
