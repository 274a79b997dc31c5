//! Reads the keys with a prefix at one revision, page by page.
//!
//! Invariant: all pages are of the same revision, whatever is written meanwhile.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use crate::client::Client;
use quorate_cli_common::failure::CallError;
use quorate_store::kv::range::prefix_end;

/// The size at which a page aims. A request can only limit the number of keys, so that follows from the page before.
const PAGE_BYTES: usize = 8 << 20;
/// The keys of the first page, and the fewest of any page.
pub(crate) const PAGE_KEYS_MIN: i64 = 16;
const PAGE_KEYS_MAX: i64 = 1000;

/// Returns the number of keys to ask for after a full page.
pub(crate) fn next_limit(page: &pb::RangeResponse, keys_max: i64) -> i64 {
    let keys = page.kvs.len();
    let fitting = (keys * PAGE_BYTES / page.encoded_len().max(1)).min(4 * keys);
    (fitting as i64).clamp(PAGE_KEYS_MIN, keys_max)
}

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
        let range = pb::RangeRequest { key, range_end, revision, limit: PAGE_KEYS_MIN, ..Default::default() };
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
            (self.is_at_end, self.range.limit) = (!reply.more, next_limit(&reply, PAGE_KEYS_MAX));
            if let Some(last) = reply.kvs.last() {
                self.range.key = [last.key.as_ref(), b"\0"].concat().into();
            }
            self.page = reply.kvs.into();
        }
        Ok(self.page.pop_front())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_values_come_in_short_pages() {
        for (value_bytes, expected) in [(10, [16, 64, 256, 1000]), (100_000, [16, 64, 83, 83]), (1 << 20, [16; 4])] {
            let pair = KeyValue { value: vec![0; value_bytes].into(), ..KeyValue::default() };
            let (mut pages, mut limits) = (Pages::new(b"a", 1), Vec::new());
            while limits.len() < expected.len() {
                let fetch = async |range: pb::RangeRequest| {
                    limits.push(range.limit);
                    let kvs = vec![pair.clone(); range.limit as usize];
                    Ok(pb::RangeResponse { kvs, more: true, ..Default::default() })
                };
                assert!(pages.next_with(fetch).await.is_ok());
            }
            assert_eq!(limits, expected);
        }
    }
}
