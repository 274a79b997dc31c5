//! Which keys a session claims.
//!
//! This prevents two claims of one session from waiting for each other, and two tasks from sharing one claim by
//! accident.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::error::{Error, Result};

/// The keys that one session claims.
#[derive(Default)]
pub(crate) struct Claims {
    entries: Mutex<ClaimEntries>,
    freed: Notify,
}

#[derive(Default)]
struct ClaimEntries {
    phases: HashMap<Vec<u8>, (Ticket, Phase)>,
    tickets: u64,
}

impl ClaimEntries {
    /// None: one of the keys is being deleted.
    fn begin(&mut self, key: &[u8], rival: Option<&[u8]>) -> Result<Option<Ticket>> {
        let mut is_free = true;
        for key in rival.into_iter().chain([key]) {
            match self.phases.get(key) {
                None => {}
                Some((_, Phase::Held)) => {
                    return Err(Error::InUse { key: String::from_utf8_lossy(key).into_owned() });
                }
                Some((_, Phase::Releasing)) => is_free = false,
            }
        }
        if !is_free {
            return Ok(None);
        }
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.phases.insert(key.to_vec(), (ticket, Phase::Held));
        Ok(Some(ticket))
    }
}

/// Tells one claim of a key from the next.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ticket(u64);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Held,
    /// Given up here, and not yet deleted in the store.
    Releasing,
}

impl Claims {
    /// Records a claim, after waiting for any pending deletion of the same key. `rival` is a key that the session must
    /// not claim at the same time.
    pub(crate) async fn begin(&self, key: &[u8], rival: Option<&[u8]>) -> Result<Ticket> {
        loop {
            let freed = self.freed.notified();
            tokio::pin!(freed);
            freed.as_mut().enable();
            if let Some(ticket) = self.entries().begin(key, rival)? {
                return Ok(ticket);
            }
            freed.await;
        }
    }

    pub(crate) fn releasing(&self, key: &[u8], ticket: Ticket) {
        match self.entries().phases.get_mut(key) {
            Some((noted, phase)) if *noted == ticket => *phase = Phase::Releasing,
            _ => {}
        }
    }

    pub(crate) fn end(&self, key: &[u8], ticket: Ticket) {
        let mut entries = self.entries();
        if entries.phases.get(key).is_some_and(|(noted, _)| *noted == ticket) {
            entries.phases.remove(key);
        }
        drop(entries);
        self.freed.notify_waiters();
    }

    fn entries(&self) -> MutexGuard<'_, ClaimEntries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_does_not_wait_for_itself() {
        let (read, write): (&[u8], &[u8]) = (b"l/read/1", b"l/write/1");
        let mut claims = ClaimEntries::default();
        let ticket = claims.begin(read, Some(write)).expect("free").expect("nothing is being deleted");
        for (key, rival) in [(read, write), (write, read)] {
            assert!(matches!(claims.begin(key, Some(rival)), Err(Error::InUse { key }) if key.as_bytes() == read));
        }
        claims.phases.insert(read.to_vec(), (ticket, Phase::Releasing));
        assert!(claims.begin(write, Some(read)).expect("it will be free").is_none());
        claims.phases.clear();
        assert!(claims.begin(write, Some(read)).expect("free").is_some());
    }
}
