//! Reads the keys with a prefix at one revision, page by page.
//!
//! Invariant: all pages are of the same revision, whatever is written meanwhile.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use crate::client::Client;
use quorate_cli_common::failure::CallError;
use quorate_store::kv::range::prefix_end;

/// How many keys are read at once.
const PAGE_KEYS: i64 = 1000;

/// The range of all keys with a prefix.
pub(crate) fn range_of(prefix: &[u8]) -> (Bytes, Bytes) {
    match prefix {
        b"" => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        prefix => (Bytes::copy_from_slice(prefix), prefix_end(prefix).into()),
    }
}

/// Returns a prefix with a slash at its end, so that `app` does not take in `apple/`. An empty one stands for all keys.
pub(crate) fn with_slash(prefix: &str) -> String {
    if prefix.is_empty() || prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}/") }
}

/// The keys with a prefix at one revision, in order.
pub(crate) struct Pages {
    /// The range that was not read yet.
    range: pb::RangeRequest,
    page: VecDeque<KeyValue>,
    is_at_end: bool,
}

impl Pages {
    /// Prepares to read at `revision`. With 0, the first page fixes the revision.
    pub(crate) fn new(prefix: &[u8], revision: i64) -> Self {
        Self::of_range(range_of(prefix), revision)
    }

    /// Works like [`Self::new`], for the keys from `key` to before `range_end`.
    pub(crate) fn of_range((key, range_end): (Bytes, Bytes), revision: i64) -> Self {
        let range = pb::RangeRequest { key, range_end, revision, limit: PAGE_KEYS, ..Default::default() };
        Self { range, page: VecDeque::new(), is_at_end: false }
    }

    /// Returns the revision of the pages. If it was given as 0, the first page must have been read.
    pub(crate) fn revision(&self) -> i64 {
        self.range.revision
    }

    /// Returns the next key, or `None` after the last one.
    ///
    /// # Errors
    /// The server refuses the request, or does not answer.
    pub(crate) async fn next(&mut self, client: &mut Client) -> Result<Option<KeyValue>, CallError> {
        self.next_with(async |range| client.call(range, None).await).await
    }

    /// Works like [`Self::next`], but gets the pages from a function instead of a client.
    pub(crate) async fn next_with(
        &mut self,
        fetch: impl AsyncFnOnce(pb::RangeRequest) -> Result<pb::RangeResponse, CallError>,
    ) -> Result<Option<KeyValue>, CallError> {
        if self.page.is_empty() && !self.is_at_end {
            let reply = fetch(self.range.clone()).await?;
            if self.range.revision == 0 {
                self.range.revision = reply.header.unwrap_or_default().revision;
            }
            self.is_at_end = !reply.more;
            if let Some(last) = reply.kvs.last() {
                self.range.key = [last.key.as_ref(), b"\0"].concat().into();
            }
            self.page = reply.kvs.into();
        }
        Ok(self.page.pop_front())
    }
}
