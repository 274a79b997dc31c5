//! The sessions that a user has ended by logging out.
//!
//! A simple token lives for as long as it is used, so no clock says when its logout may be forgotten. Instead, a user keeps
//! only the newest logouts, and a session counts as ended unless it is known to have outlived all the forgotten ones.

use quorate_proto::quoratepb::{Logout, UserRecord};
use std::collections::VecDeque;

/// The number of logouts that a user keeps. They take 64 KiB.
const KEPT_MAX: usize = 4_096;

/// The logouts of one user.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Logouts {
    /// The oldest comes first.
    pub(super) kept: VecDeque<Logout>,
    /// The auth revision of the newest logout that is not kept, or 0.
    pub(super) forgotten_revision: u64,
}

impl Logouts {
    pub(super) fn load(record: &UserRecord) -> Self {
        Self { kept: record.logouts.iter().copied().collect(), forgotten_revision: record.forgotten_logout_revision }
    }

    pub(super) fn add(&mut self, session: u64, revision: u64) {
        if self.kept.len() >= KEPT_MAX {
            self.forgotten_revision = self.kept.pop_front().map_or(0, |oldest| oldest.revision);
        }
        self.kept.push_back(Logout { session, revision });
    }

    /// Returns whether the logout of a session is among those that are kept.
    pub fn contains(&self, session: u64) -> bool {
        self.kept.iter().any(|logout| logout.session == session)
    }

    /// Returns whether a session that was open at the auth revision `open_at` may have ended since.
    pub fn may_have_ended(&self, session: u64, open_at: u64) -> bool {
        let mut later = self.kept.iter().rev().take_while(|logout| logout.revision > open_at);
        open_at < self.forgotten_revision || later.any(|logout| logout.session == session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_logout_stays_in_force_and_spares_the_sessions_in_use() {
        let (ended, in_use) = (1, u64::MAX);
        let mut logouts = Logouts::default();
        let mut open_at = 1;
        for revision in 2..3 * KEPT_MAX as u64 {
            logouts.add(revision - 1, revision);
            assert!(logouts.may_have_ended(ended, 1), "{revision}");
            if revision % KEPT_MAX as u64 == 0 {
                assert!(!logouts.may_have_ended(in_use, open_at), "{revision}");
                open_at = revision;
            }
        }
        assert_eq!(logouts.kept.len(), KEPT_MAX);
        assert!(!logouts.contains(ended));
    }
}
