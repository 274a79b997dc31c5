//! The reasons for which a rollback writes nothing, each with the step that removes it.

use std::collections::BTreeMap;

use quorate_go_compat::flags::Values;

use quorate_cli_common::failure::Failure;
use quorate_kubernetes::keys::{is_claim, is_volume};

pub(super) const CONTROLLERS_STOPPED: &str = "controllers-stopped";
/// The most cases that are shown for one reason.
const CASES_MAX: usize = 20;

/// The reasons are shown in this order. An erased volume is first, since no rollback brings it back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    RemovedClaim,
    MissingClaim,
    Deletion,
    EncryptionKey,
    Dependent,
    Owner,
    Address,
    Unknown,
    Quota,
    Controllers,
}

impl Reason {
    fn text(self) -> &'static str {
        match self {
            Self::RemovedClaim => {
                "Kubernetes could erase volumes whose claims the rollback removes. If you need their data, set their reclaim \
                 policy to Retain. Then delete those claims with kubectl, or name fewer keys"
            }
            Self::MissingClaim => {
                "Kubernetes could erase restored volumes whose claims are gone or being deleted. Roll the claims back first or in \
                 the same command. Add --force only if each restored volume has its claim"
            }
            Self::Deletion => {
                "Kubernetes was deleting objects at that revision, and would delete them again. Choose a revision before their \
                 deletion began, which `history` shows, or name fewer keys"
            }
            Self::EncryptionKey => {
                "An API server that cannot decrypt one object cannot list its resource, and is not ready after a restart. Make \
                 sure that each API server runs with these keys in its EncryptionConfiguration, and then add --force"
            }
            Self::Dependent => {
                "Kubernetes would delete objects whose owner the rollback removes. Select them too, as with --pattern, or first \
                 delete them or remove their ownerReferences. For a PersistentVolume, set its reclaim policy to Retain"
            }
            Self::Owner => {
                "Kubernetes would delete restored objects whose owner is gone. Roll the owner back first or in the same command, \
                 to a revision at which it existed. If you do not need these objects, add --force"
            }
            Self::Address => {
                "Other Services have taken addresses of restored ones. Change or delete those Services first"
            }
            Self::Unknown => {
                "It is unknown whether Kubernetes would delete objects, or two Services would share an address. Roll these \
                 objects back together, or check them with kubectl and add --force"
            }
            Self::Quota => "The keys do not fit. Free some space, or raise the quota with `limit set`",
            Self::Controllers => {
                "Running controllers could delete objects. Stop each kube-controller-manager and the operators of these objects, \
                 add --controllers-stopped, and start them when the command has succeeded"
            }
        }
    }
}

pub(super) struct Refusal {
    pub(super) are_controllers_stopped: bool,
    pub(super) is_forced: bool,
    /// The number of cases of each reason, and the lines of the first ones.
    cases: BTreeMap<Reason, (usize, Vec<String>)>,
}

impl Refusal {
    pub(super) fn new(values: &Values) -> Self {
        let (are_controllers_stopped, is_forced) = (values.is_set(CONTROLLERS_STOPPED), values.is_set("force"));
        Self { are_controllers_stopped, is_forced, cases: BTreeMap::new() }
    }

    /// Adds a case, unless a flag has set its reason aside.
    pub(super) fn add(&mut self, reason: Reason, case: String) {
        self.add_about(b"", reason, case);
    }

    /// Adds a case in which an object could be deleted. A claim or a volume is shown before the other cases.
    pub(super) fn add_about(&mut self, key: &[u8], reason: Reason, case: String) {
        let is_set_aside = match reason {
            Reason::RemovedClaim | Reason::Deletion | Reason::Dependent | Reason::Address => false,
            Reason::MissingClaim | Reason::EncryptionKey | Reason::Owner | Reason::Unknown | Reason::Quota => {
                self.is_forced
            }
            Reason::Controllers => self.are_controllers_stopped,
        };
        if !is_set_aside {
            let (count, lines) = self.cases.entry(reason).or_default();
            *count += 1;
            lines.insert(if is_claim(key) || is_volume(key) { 0 } else { lines.len() }, case);
            lines.truncate(CASES_MAX);
        }
    }

    pub(super) fn into_result(self) -> Result<(), Failure> {
        let paragraph = |(reason, (count, mut lines)): (Reason, (usize, Vec<String>))| {
            lines.extend((count > CASES_MAX).then(|| format!("and {} more", count - CASES_MAX)));
            format!("{}:\n  {}", reason.text(), lines.join("\n  "))
        };
        let paragraphs: Vec<String> = self.cases.into_iter().map(paragraph).collect();
        match paragraphs.is_empty() {
            true => Ok(()),
            false => Err(Failure::failed(format!(
                "the rollback is refused, and nothing was written.\n{}",
                paragraphs.join("\n")
            ))),
        }
    }
}
