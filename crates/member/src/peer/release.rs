//! The release that a peer names when a connection begins.

use super::dial::header_in;
use super::stream::Receipts;
use super::{LEVEL_HEADER, VERSION_HEADER};
use quorate_store::meta::feature_level::FeatureLevel;

/// Maximum number of characters that are kept of a peer's version.
const VERSION_CHARS_MAX: usize = 32;

/// Why a member below the cluster's feature level is refused. Its log shows this text.
pub(super) const TOO_OLD: &str = "the member's release is too old for the feature level of its cluster: upgrade it to the release \
                                  that the other members run";

/// A peer's release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// The highest feature level that it understands.
    pub level: FeatureLevel,
    /// The version, for example "0.2.0". It is empty if the peer sends none.
    pub version: String,
}

impl Release {
    /// Reads the headers of a request or a response.
    pub(super) fn of<'a>(header: impl Fn(&str) -> Option<&'a str>) -> Self {
        let level = header(LEVEL_HEADER).and_then(|text| text.parse().ok()).map_or(FeatureLevel::BASE, FeatureLevel);
        let version = header(VERSION_HEADER).unwrap_or_default().chars().filter(char::is_ascii_graphic);
        Self { level, version: version.take(VERSION_CHARS_MAX).collect() }
    }

    /// Reads the head of a response.
    pub(super) fn of_head(head: &str) -> Self {
        Self::of(|wanted| header_in(head, wanted))
    }

    pub(super) fn receipts(&self) -> Receipts {
        if self.level >= FeatureLevel::V0_3 { Receipts::Yes } else { Receipts::No }
    }
}
