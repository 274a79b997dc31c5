//! Parses `--feature-gates`, with the error texts of etcd.
//!
//! The code that uses a gate decides on its effect. A gate that etcd 3.7 does not know stops the start.

use quorate_go_compat::parse_bool;

/// The maturity of a feature gate in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Off by default.
    Alpha,
    /// On by default.
    Beta,
}

impl Stage {
    /// The name in metrics and in the help.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }
}

/// A gate of `--feature-gates`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureGate {
    pub name: &'static str,
    pub stage: Stage,
    pub default: bool,
}

const fn gate(name: &'static str, stage: Stage, default: bool) -> FeatureGate {
    FeatureGate { name, stage, default }
}

const ALL_ALPHA: usize = 0;
const ALL_BETA: usize = 1;

/// All gates, sorted by name. The first two set every gate of their stage that the flag does not name.
pub(super) const FEATURE_GATES: [FeatureGate; 12] = [
    gate("AllAlpha", Stage::Alpha, false),
    gate("AllBeta", Stage::Beta, false),
    gate("CompactHashCheck", Stage::Alpha, false),
    gate("FastLeaseKeepAlive", Stage::Beta, true),
    gate("InitialCorruptCheck", Stage::Alpha, false),
    gate("LeaseCheckpoint", Stage::Alpha, false),
    gate("LeaseCheckpointPersist", Stage::Alpha, false),
    gate("NonBlockingDefrag", Stage::Beta, true),
    gate("PriorityRequest", Stage::Alpha, false),
    gate("SetMemberLocalAddr", Stage::Alpha, false),
    gate("StopGRPCServiceOnDefrag", Stage::Alpha, false),
    gate("TxnModeWriteWithSharedBuffer", Stage::Beta, true),
];

/// The values of the feature gates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    enabled: [bool; FEATURE_GATES.len()],
}

impl Default for Features {
    fn default() -> Self {
        Self { enabled: FEATURE_GATES.map(|gate| gate.default) }
    }
}

impl Features {
    /// Parses `NAME=true,NAME=false`. An error has etcd's text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut named: [Option<bool>; FEATURE_GATES.len()] = [None; FEATURE_GATES.len()];
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = pair.split_once('=') else {
                return Err(format!("missing bool value for {}", pair.trim()));
            };
            let (name, value) = (name.trim(), value.trim());
            let on = parse_bool(value).map_err(|reason| format!("invalid value of {name}={value}, err: {reason}"))?;
            let Some(at) = FEATURE_GATES.iter().position(|gate| gate.name == name) else {
                return Err(format!("unrecognized feature gate: {name}"));
            };
            named[at] = Some(on);
        }
        let mut features = Self::default();
        for (at, gate) in FEATURE_GATES.iter().enumerate() {
            let all = if gate.stage == Stage::Alpha { named[ALL_ALPHA] } else { named[ALL_BETA] };
            features.enabled[at] = named[at].or(all).unwrap_or(gate.default);
        }
        Ok(features)
    }

    /// Returns whether a gate is enabled. `name` is one of `FEATURE_GATES`.
    pub fn is_enabled(&self, name: &str) -> bool {
        self.all().any(|(gate, enabled)| gate.name == name && enabled)
    }

    /// Returns every gate with its value.
    pub fn all(&self) -> impl Iterator<Item = (FeatureGate, bool)> {
        FEATURE_GATES.into_iter().zip(self.enabled)
    }

    /// Returns the names of the gates that differ from their defaults.
    pub fn changed(&self) -> impl Iterator<Item = &'static str> {
        let enabled = self.enabled;
        FEATURE_GATES.iter().zip(enabled).filter(|(gate, on)| gate.default != *on).map(|(gate, _)| gate.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_are_set_one_by_one_and_by_stage() {
        assert_eq!(Features::parse(""), Ok(Features::default()));
        let changed = |text: &str| Features::parse(text).expect("good").changed().collect::<Vec<_>>();
        assert_eq!(changed("InitialCorruptCheck=true,CompactHashCheck=T"), ["CompactHashCheck", "InitialCorruptCheck"]);
        assert_eq!(changed(" FastLeaseKeepAlive = false ,"), ["FastLeaseKeepAlive"]);
        assert_eq!(
            changed("AllBeta=false"),
            ["FastLeaseKeepAlive", "NonBlockingDefrag", "TxnModeWriteWithSharedBuffer"]
        );
        assert_eq!(changed("AllAlpha=true,PriorityRequest=false").len(), 7);
        assert!(!Features::parse("AllAlpha=true,PriorityRequest=false").expect("good").is_enabled("PriorityRequest"));
    }

    #[test]
    fn errors_have_gos_texts() {
        for (text, reason) in [
            ("Nonsense=true", "unrecognized feature gate: Nonsense"),
            ("CompactHashCheck", "missing bool value for CompactHashCheck"),
            (
                "CompactHashCheck=maybe",
                "invalid value of CompactHashCheck=maybe, err: strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
        ] {
            assert_eq!(Features::parse(text), Err(reason.to_owned()), "{text}");
        }
    }
}
