//! The request of the operator who runs `quorate recover`.

use crate::survey::Seen;

/// The flags that bear on a decision.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// `--from`.
    pub from: Option<String>,
    /// Whether `--to` is given.
    pub has_target: bool,
    /// Whether `--to` names an earlier state than the backup's end.
    pub goes_back: bool,
    /// `--lost`.
    pub lost: Vec<String>,
    /// `--fence`: the clusters that may be stopped although they serve.
    pub fenced: Vec<u64>,
    /// `--lock-pause`.
    pub lock_pause_s: i64,
    /// `--drill`.
    pub is_drill: bool,
    /// `--undo`.
    pub is_undo: bool,
}

impl Request {
    /// Whether the operator has allowed to stop this cluster.
    pub fn fences(&self, fence_id: u64) -> bool {
        fence_id != 0 && self.fenced.contains(&fence_id)
    }

    /// Whether the operator wants other data than the newest, or another cluster. Only that is a reason to replace one that serves.
    pub fn wants_change(&self) -> bool {
        self.from.is_some() || self.has_target || self.is_drill || self.is_undo
    }

    /// Treats the members that `--lost` names as unreachable, so that none joins because it happens to answer. One that has a
    /// leader stays, to refuse the recovery, unless that cannot harm its cluster or is allowed to.
    pub fn without_lost(&self, mut seen: Vec<Seen>) -> Vec<Seen> {
        for member in seen.iter_mut().filter(|member| member.answer.is_ok() && self.lost.contains(&member.member.name))
        {
            if !member.has_leader() || self.is_drill || self.fences(member.fence_id()) {
                member.answer = Err("it answers, but is left out, because --lost names it".to_owned());
            }
        }
        seen
    }
}
