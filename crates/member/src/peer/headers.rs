//! Reads and writes the values of the headers that members exchange.

use super::TIMELINE_HEADER;
use http::HeaderMap;
use quorate_store::meta::timeline::TimelineId;

pub(super) fn text_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(super) fn hex_header(headers: &HeaderMap, name: &str) -> Option<u64> {
    u64::from_str_radix(text_header(headers, name)?, 16).ok()
}

pub(super) fn timeline_text(TimelineId { id, index }: TimelineId) -> String {
    format!("{id:x}/{index:x}")
}

/// Returns the sender's timeline, or the default if it names none.
pub fn timeline_of(headers: &HeaderMap) -> TimelineId {
    let read = |text: &str| {
        let (id, index) = text.split_once('/')?;
        Some(TimelineId { id: u64::from_str_radix(id, 16).ok()?, index: u64::from_str_radix(index, 16).ok()? })
    };
    text_header(headers, TIMELINE_HEADER).and_then(read).unwrap_or_default()
}
