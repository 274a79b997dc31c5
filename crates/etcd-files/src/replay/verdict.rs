//! The result of one of etcd's checks, over all releases that can have made it.

/// The variants are ordered by severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Accepted,
    /// Only some releases or members accept the request, which the text describes.
    Disputed(&'static str),
    Refused,
}

impl Verdict {
    pub(super) fn of(is_accepted: bool) -> Self {
        if is_accepted { Self::Accepted } else { Self::Refused }
    }

    /// Combines two checks that a request must both pass.
    pub(super) fn and(self, other: Self) -> Self {
        self.max(other)
    }

    pub(super) fn all(verdicts: impl Iterator<Item = Self>) -> Self {
        verdicts.fold(Self::Accepted, Self::and)
    }

    /// Turns a refusal into a dispute if etcd may have skipped the check.
    pub(super) fn disputed_if(self, may_be_skipped: bool, reason: &'static str) -> Self {
        if self == Self::Refused && may_be_skipped { Self::Disputed(reason) } else { self }
    }
}
