//! The rule for where a watch resumes after its stream broke.
//!
//! Invariant: a watch that is created again at [`WatchCursor::start_revision`] misses no event and repeats none.

use quorate_proto::etcdserverpb::WatchResponse;

/// The position of one watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchCursor {
    /// The first revision that has not been delivered. It is 0 while a watch from the present is not created yet.
    next: i64,
}

impl WatchCursor {
    /// Returns the cursor of a watch that is to deliver `start_revision` next. 0 means the present, as in the request.
    pub fn at(start_revision: i64) -> Self {
        Self { next: start_revision }
    }

    /// Returns the `start_revision` for the request that resumes the watch.
    pub fn start_revision(self) -> i64 {
        self.next
    }

    /// Records a response that holds whole revisions, so not a fragment.
    pub fn record(&mut self, response: &WatchResponse) {
        let revision = response.header.map_or(0, |header| header.revision);
        let last_event = response.events.iter().filter_map(|event| event.kv.as_ref()).map(|kv| kv.mod_revision).max();

        // The header of any other response than a progress notification may be ahead of events that are still to come.
        match last_event {
            _ if response.canceled => {}
            _ if response.created && self.next == 0 => self.next = revision + 1,
            _ if response.created => {}
            Some(last_event) => self.record_delivered(last_event),
            None => self.record_delivered(revision),
        }
    }

    /// Records that every event up to `revision` has been delivered.
    pub fn record_delivered(&mut self, revision: i64) {
        self.next = self.next.max(revision + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::ResponseHeader;
    use quorate_proto::mvccpb::{Event, KeyValue};

    fn response(revision: i64, events: &[i64]) -> WatchResponse {
        let event =
            |&mod_revision| Event { kv: Some(KeyValue { mod_revision, ..KeyValue::default() }), ..Event::default() };
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        WatchResponse { header, events: events.iter().map(event).collect(), ..WatchResponse::default() }
    }

    fn resumes_at(start_revision: i64, response: &WatchResponse) -> i64 {
        let mut cursor = WatchCursor::at(start_revision);
        cursor.record(response);
        cursor.start_revision()
    }

    #[test]
    fn creation_moves_only_a_watch_from_the_present() {
        let created = WatchResponse { created: true, ..response(9, &[]) };
        assert_eq!([0, 3, 20].map(|start| resumes_at(start, &created)), [10, 3, 20]);
    }

    #[test]
    fn a_watch_that_catches_up_follows_its_events_and_not_their_header() {
        assert_eq!(resumes_at(3, &response(9, &[3, 5, 5])), 6);
    }

    #[test]
    fn progress_never_moves_a_watch_back() {
        assert_eq!([3, 20].map(|start| resumes_at(start, &response(9, &[]))), [10, 20]);
    }

    #[test]
    fn a_cancellation_is_no_progress() {
        let refused = WatchResponse { created: true, canceled: true, ..response(9, &[]) };
        let cancelled = WatchResponse { canceled: true, ..response(9, &[]) };
        assert_eq!((resumes_at(0, &refused), resumes_at(3, &cancelled)), (0, 3));
    }
}
