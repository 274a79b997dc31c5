//! The session of a simple token, which a logout can end.

use quorate_store::auth::User;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// One login. The token cache and the calls that use the token share it.
#[derive(Debug)]
pub(crate) struct Login {
    /// The random number in the token. It is never 0.
    pub(crate) id: u64,
    /// The newest auth revision at which this member has found the session open.
    open_at: AtomicU64,
}

impl Login {
    pub(crate) fn new(id: u64, issued_at: u64) -> Self {
        Self { id: id.max(1), open_at: AtomicU64::new(issued_at) }
    }

    /// Returns whether the session is open, given its user at the auth revision `revision`.
    pub(crate) fn is_open(&self, user: &User, revision: u64) -> bool {
        let open_at = self.open_at.load(Relaxed);
        if open_at >= revision {
            return true;
        }

        let is_open = !user.logouts().may_have_ended(self.id, open_at);
        if is_open {
            self.open_at.fetch_max(revision, Relaxed);
        }
        is_open
    }
}

impl PartialEq for Login {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Login {}
