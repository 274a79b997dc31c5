//! The plan as the operator reads it: a line for each member, and then the settings that change.

use super::plan::{Activation, Plan, Planner, Step};
use super::target::{Remote, Target, is_certificate};
use super::unit;
use crate::document::Document;
use crate::sources::{CONFIG_FILE, distinct};
use quorate_go_compat::escape;
use serde_json::Value;

/// A longer value is left out, so that each setting takes one line.
const VALUE_CHARS_MAX: usize = 40;

/// The members that change are listed in the order of their last steps.
pub(super) fn plan_text(plan: &Plan, planner: &Planner<'_>, targets: &[Target]) -> String {
    let last_step = |member: usize| plan.steps.iter().rposition(|step| step.member() == member);
    let mut order: Vec<usize> = (0..targets.len()).collect();
    order.sort_by_key(|&member| last_step(member));

    let width = targets.iter().map(|target| target.name().len()).max().unwrap_or_default();
    let mut lines = Vec::new();
    for member in order {
        let (target, step) = (&targets[member], last_step(member).map(|at| plan.steps[at]));
        let action = match (&target.remote, step) {
            (Some(remote), Some(step)) => action_text(planner, target, remote, step),
            (Some(_), None) if target.is_chosen => "unchanged".to_owned(),
            _ => "left alone".to_owned(),
        };
        lines.push(format!("{:width$}  {:9}  {action}", target.name(), condition(planner, target)));
    }

    lines.extend(setting_lines(plan, targets));
    if plan.is_bootstrap {
        lines.push("Finally, authentication is enabled.".to_owned());
    }
    lines.join("\n")
}

fn condition(planner: &Planner<'_>, target: &Target) -> &'static str {
    match (&target.remote, planner.survey.member(target.name())) {
        (Some(remote), _) if remote.occupant.is_some() => "occupied",
        (Some(remote), _) if !remote.has_data => "empty",
        (Some(remote), _) if !remote.facts.is_running() => "stopped",
        (_, Some(member)) if member.health.problem().is_none() => member.role.word(),
        (None, _) => "unknown",
        (Some(_), _) => "unhealthy",
    }
}

fn action_text(planner: &Planner<'_>, target: &Target, remote: &Remote, step: Step) -> String {
    let mut changes = Vec::new();
    if let Some(update) = &remote.update {
        changes.push(match remote.facts.installation.version() {
            Some(present) => format!("Quorate {present} -> {}", update.version),
            None => format!("Quorate {}", update.version),
        });
    }
    changes.extend(remote.changed.keys().any(|name| is_certificate(name)).then(|| "certificates".to_owned()));
    changes.extend(remote.changed.keys().filter(|name| !is_certificate(name)).cloned());
    changes.extend(remote.obsolete.iter().map(|name| format!("delete {name}")));
    match target.old_unit().filter(|_| remote.facts.old_unit.is_some()) {
        Some(old) => changes.push(format!("{old} -> {}", unit::NAME)),
        None => changes.extend((!remote.drop_ins.is_empty() || remote.needs_enabling).then(|| "unit".to_owned())),
    }

    let then = match step {
        Step::Reload(_) => "no restart",
        Step::Install(_) => "no start or restart",
        Step::Activate(member) => match planner.activation(member) {
            Activation::Bootstrap => "bootstrap",
            Activation::Start => "start",
            Activation::Join if planner.survey.member(&planner.members[member].name).is_some() => {
                "join in its old place"
            }
            Activation::Join => "join",
            Activation::Restart if changes.is_empty() && remote.facts.is_restart_due => {
                "restart for what was installed earlier"
            }
            Activation::Restart => "restart",
        },
    };
    if changes.is_empty() { then.to_owned() } else { format!("{}; {then}", changes.join(", ")) }
}

/// Returns a line for each change of a setting, with the members that get it.
fn setting_lines(plan: &Plan, targets: &[Target]) -> Vec<String> {
    let mut changes: Vec<(String, Vec<&str>)> = Vec::new();
    let is_planned = |(member, _): &(usize, &Target)| plan.steps.iter().any(|step| step.member() == *member);
    for (_, target) in targets.iter().enumerate().filter(is_planned) {
        let Some(remote) =
            target.remote.as_ref().filter(|remote| remote.has_data && remote.changed.contains_key(CONFIG_FILE))
        else {
            continue;
        };
        for key in distinct(target.wanted.keys().chain(remote.installed.keys())) {
            let Some(text) = change_text(&key, &remote.installed, &target.wanted) else { continue };
            match changes.iter_mut().find(|(known, _)| *known == text) {
                Some((_, names)) => names.push(target.name()),
                None => changes.push((text, vec![target.name()])),
            }
        }
    }
    changes.into_iter().map(|(text, names)| format!("  {text} ({})", names.join(", "))).collect()
}

/// Describes how a key changes. A value that may be a secret is left out, because plans end up in logs.
fn change_text(key: &str, old: &Document, new: &Document) -> Option<String> {
    let values = Some([old.get(key), new.get(key)]).filter(|[old, new]| old != new)?;
    let shown = values.map(|value| match value {
        None => Some("default".to_owned()),
        Some(Value::Bool(value)) => Some(value.to_string()),
        Some(Value::Number(value)) => Some(value.to_string()),
        Some(Value::String(text)) if text.chars().count() <= VALUE_CHARS_MAX && !text.contains(['@', '?']) => {
            Some(escape(text.as_bytes()))
        }
        Some(_) => None,
    });
    let is_secret = ["token", "password", "secret"].iter().any(|word| key.contains(word));
    Some(match shown {
        [Some(old), Some(new)] if !is_secret => format!("{key}: {old} -> {new}"),
        _ => format!("{key} changes"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_shows_its_values_unless_they_may_be_secret() {
        for (key, old, new, text) in [
            ("snapshot-count", "", "5", Some("snapshot-count: default -> 5")),
            ("log-level", "info", "\"info\"", None),
            ("initial-cluster-token", "a", "b", Some("initial-cluster-token changes")),
            ("quorate-backup-to", "/a", "s3://me:key@b", Some("quorate-backup-to changes")),
            ("name", "a", "\"b\\e[2J\"", Some("name: a -> b\\x1b[2J")),
        ] {
            let [old, new] = [old, new].map(|value| Document::read(&format!("{key}: {value}\n")).unwrap());
            assert_eq!(change_text(key, &old, &new).as_deref(), text);
        }
    }
}
