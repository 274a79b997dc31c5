//! Confirms with a quorum that the zone has every acknowledged write, before a response denies a name.
//!
//! A member that is cut off or lags does not know it at once, so no timer can stand in for that. Each confirmation is a
//! linearizable read that begins after the query has arrived. One read runs at a time, and all queries that wait share the next.

use quorate_member::MemberHandle;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The longest wait of a query. Most resolvers give a server at least two seconds.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The pause before the zone's watcher is asked again.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(5);

/// A linearizable read that has ended.
#[derive(Clone, Copy)]
struct Read {
    began: Instant,
    /// The store's revision afterwards, or `None` if the read failed.
    revision: Option<i64>,
}

#[derive(Default)]
pub(super) struct Confirmation {
    wants_read: Notify,
    last_read: watch::Sender<Option<Read>>,
    /// Asks the zone's watcher how far it has come. Writes outside the prefix raise the revision without an event.
    pub(super) wants_progress: Notify,
    /// The zone has all changes up to this revision.
    pub(super) zone_revision: watch::Sender<i64>,
}

impl Confirmation {
    /// Begins to serve the requests for reads, in a task of the caller's runtime.
    pub(super) fn start(member: MemberHandle) -> Arc<Self> {
        let confirmation = Arc::<Self>::default();
        tokio::spawn(confirmation.clone().read_on_request(member));
        confirmation
    }

    /// Returns whether the zone has every write that was acknowledged before `arrived`.
    pub(super) async fn confirm(&self, arrived: Instant) -> bool {
        let confirming = async {
            self.wants_read.notify_one();
            let is_new = |read: &Option<Read>| read.is_some_and(|read| read.began >= arrived);
            let revision = (*self.last_read.subscribe().wait_for(is_new).await.ok()?)?.revision?;

            // The store shows a revision a moment before its watchers learn of it, so one request may not be enough.
            let mut reached = self.zone_revision.subscribe();
            while *reached.borrow_and_update() < revision {
                self.wants_progress.notify_one();
                let _ = timeout(PROGRESS_INTERVAL, reached.changed()).await;
            }
            Some(())
        };
        matches!(timeout(CONFIRMATION_TIMEOUT, confirming).await, Ok(Some(())))
    }

    async fn read_on_request(self: Arc<Self>, member: MemberHandle) {
        loop {
            self.wants_read.notified().await;
            let began = Instant::now();

            // The read would wait for an election, while the resolver could ask another member.
            let is_confirmed = member.status().leader != 0
                && matches!(timeout(CONFIRMATION_TIMEOUT, member.read_barrier()).await, Ok(Ok(())));
            let revision = is_confirmed.then(|| member.reader().revision());
            self.last_read.send_replace(Some(Read { began, revision }));
        }
    }
}
