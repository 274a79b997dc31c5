//! The release that a peer names when a connection begins.

use super::headers::text_header;
use super::rejection::Rejection;
use super::{LEVEL_HEADER, VERSION_HEADER};
use http::HeaderMap;
use quorate_store::meta::feature_level::FeatureLevel;

/// Maximum number of characters that are kept of a peer's version.
const VERSION_CHARS_MAX: usize = 32;
/// The major and minor version of the previous release.
const PREVIOUS: [u32; 2] = [0, 8];

/// A peer's release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// The highest feature level that it understands.
    pub level: FeatureLevel,
    /// The version, for example "0.8.0". It is empty if the peer sends none.
    pub version: String,
}

impl Release {
    /// Reads the headers of a request or a response.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let level = text_header(headers, LEVEL_HEADER).and_then(|text| text.parse().ok()).unwrap_or_default();
        let version = text_header(headers, VERSION_HEADER).unwrap_or_default().chars().filter(char::is_ascii_graphic);
        Self { level: FeatureLevel(level), version: version.take(VERSION_CHARS_MAX).collect() }
    }

    /// Checks that this member may talk to a peer of this release, in a cluster at `cluster_level`.
    pub(super) fn check(&self, cluster_level: FeatureLevel) -> Result<(), Rejection> {
        if self.version.split('.').map_while(|number| number.parse::<u32>().ok()).lt(PREVIOUS) {
            Err(Rejection::ReleaseSkipped)
        } else if self.level < cluster_level {
            Err(Rejection::ReleaseTooOld)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_previous_release_and_later_ones_are_peers() {
        let check = |version: &str, cluster| {
            Release { level: FeatureLevel(6), version: version.to_owned() }.check(FeatureLevel(cluster))
        };
        for version in ["", "0", "0.2.0", "0.7.0", "0.7.9+local"] {
            assert_eq!(check(version, 0), Err(Rejection::ReleaseSkipped), "{version}");
        }
        for version in ["0.8.0", "0.8.0+local", "0.10.0", "1.0.0"] {
            assert_eq!((check(version, 6), check(version, 7)), (Ok(()), Err(Rejection::ReleaseTooOld)), "{version}");
        }
    }
}
