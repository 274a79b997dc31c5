//! The facts about etcd 3.4 to 3.6 that users of those releases meet in Quorate, which otherwise behaves like etcd 3.7.
//!
//! [`retired`] has the names that etcd has removed, and [`differences`] the changes in behavior. The server, the tools and the
//! manual all take them from here.

pub mod differences;
#[cfg(test)]
mod manual;
pub mod retired;

use std::fmt;

/// A minor release of etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    V3_4,
    V3_5,
    V3_6,
    /// The release that Quorate reports. It also stands for 3.8.
    #[default]
    V3_7,
}

impl Release {
    /// Reads a version such as `3.5`, `3.5.21` or `v3.5.21`. Returns `None` for an unsupported release.
    pub fn parse(version: &str) -> Option<Self> {
        let minor = version.strip_prefix('v').unwrap_or(version).strip_prefix("3.")?;
        match minor.split('.').next()? {
            "4" => Some(Self::V3_4),
            "5" => Some(Self::V3_5),
            "6" => Some(Self::V3_6),
            "7" | "8" => Some(Self::V3_7),
            _ => None,
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::V3_4 => "3.4",
            Self::V3_5 => "3.5",
            Self::V3_6 => "3.6",
            Self::V3_7 => "3.7",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_read_by_its_minor_number() {
        for version in ["3.5", "3.5.21", "v3.5.0-rc.1"] {
            assert_eq!(Release::parse(version), Some(Release::V3_5));
        }
        for version in ["", "3", "3.3.27", "3.50", "2.5"] {
            assert_eq!(Release::parse(version), None, "{version}");
        }
    }
}
