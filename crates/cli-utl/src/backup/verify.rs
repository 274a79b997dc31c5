//! `backup verify`: performs a trial restore. Without `--to`, it also reads the cluster's other objects, and looks for gaps.

use super::find_restore_point;
use quorate_backup::catalog::{RestorableRange, StoredSeries};
use quorate_backup::names::ObjectName;
use quorate_backup::object::ReadBack;
use quorate_backup::restore_plan::format_time;
use quorate_backup::storage::ObjectInfo;
use quorate_backup::target::Target;
use quorate_backup::{key, retention};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::point::now_s;
use quorate_cli_common::restored::{Restored, print_notes};
use quorate_datadir::from_backup::RestorePoint;
use quorate_go_compat::counted;
use quorate_go_compat::flags::Values;
use quorate_proto::quoratepb::BackupManifest;
use std::collections::BTreeMap;

/// The first base of a healthy backup series is taken within this many seconds of its first upload. The log's upload does not
/// wait for the base, which may follow a pruning of the older series, a change of the uploader, or a retry.
const FIRST_BASE_S: i64 = 60;

pub(super) fn verify(values: &Values) -> Result<(), Failure> {
    let mut found = find_restore_point(values, 1)?;
    let (restored, outcome) = Restored::of(&mut found)?;
    print_notes(&outcome);

    let checks_everything = outcome.plan.target == Target::End;
    let mut problems = Problems::default();
    for series in found.lineage(values.text("order")).filter(|_| checks_everything) {
        problems.check_series(&found, series)?;
    }

    let verdict = if checks_everything && problems.lines.is_empty() {
        "The backup is whole"
    } else {
        "That restore point is sound"
    };
    println!(
        "{verdict}: restored revision {} with {}, and compared it with the members' data at {}.",
        outcome.reached.revision,
        counted(restored.store().reader().stats().keys, "key"),
        counted(outcome.reached.compared, "moment")
    );
    println!("It is {}.", outcome.restore_point());
    problems.lines.iter().for_each(|line| println!("{line}"));
    match problems.unknown_damage {
        0 => Ok(()),
        count => {
            Err(Failure::failed(format!("{} cannot be read: check the backup destination", counted(count, "object"))))
        }
    }
}

/// The problems outside the restore point that was verified.
#[derive(Default)]
struct Problems {
    lines: Vec<String>,
    /// The number of damaged objects that the members have not noticed, and so have not made up for with a new base.
    unknown_damage: u64,
}

impl Problems {
    fn check_series(&mut self, found: &RestorePoint, series: &StoredSeries) -> anyhow::Result<()> {
        let manifest = series.manifest.clone().unwrap_or_default();
        if series.directory != found.plan.series.directory && !key::has_id(found.key.as_ref(), manifest.key_id) {
            self.lines.push(format!(
                "Backup series {} was not read: it needs {}.",
                series.directory,
                key::describe(manifest.key_id)
            ));
            return Ok(());
        }

        let damaged = damaged(found, series)?;
        let intact = series.filtered(|path| !damaged.contains_key(path));
        self.lines.extend(gaps(&intact));
        if intact.bases.is_empty() && !series.logs.is_empty() {
            self.lines.push(format!("Backup series {} has no complete copy of the store.", series.directory));
        }
        self.lines.extend(damaged.iter().map(|(name, reason)| format!("{name}: {reason}")));
        self.unknown_damage += damaged.keys().filter(|name| !manifest.damaged.contains(name)).count() as u64;
        Ok(())
    }
}

/// Reads the objects that the restore did not. Returns what is wrong with each that is damaged.
fn damaged(found: &RestorePoint, series: &StoredSeries) -> anyhow::Result<BTreeMap<String, String>> {
    let (base, logs) = (found.plan.base, found.plan.series.logs_after(found.plan.base.index));
    let was_read = |name: &ObjectName| match name {
        _ if series.directory != found.plan.series.directory => false,
        ObjectName::Base(other) => *other == base,
        ObjectName::Log(log) => logs.binary_search(log).is_ok(),
    };

    let mut damaged = BTreeMap::new();
    for object in series.names().filter(|name| !was_read(name)).map(|name| series.object(name)) {
        if let Some(reason) = damage_of(found, series, object)? {
            damaged.insert(object.name.clone(), reason);
        }
    }
    Ok(damaged)
}

fn damage_of(found: &RestorePoint, series: &StoredSeries, object: &ObjectInfo) -> anyhow::Result<Option<String>> {
    match ReadBack::new(object.clone(), found.key.clone()).finish(&*found.storage) {
        Ok(verdict) => Ok(verdict.err().map(|reason| reason.to_string())),
        // The members may have merged or pruned the object meanwhile.
        Err(_) if found.storage.list(&series.directory)?.iter().all(|listed| listed.name != object.name) => Ok(None),
        Err(error) => Ok(Some(error.to_string())),
    }
}

/// Returns the gaps in the period for which the retention keeps every revision.
fn gaps(series: &StoredSeries) -> Vec<String> {
    let retention = series.manifest.as_ref().and_then(|manifest| manifest.retention).unwrap_or(retention::DEFAULT);
    let is_unplanned = |range: &RestorableRange| range.from.unix_s > now_s().saturating_sub(retention.all_s);
    let restorable_ranges = series.restorable_ranges();

    let mut gaps = Vec::new();
    for (position, range) in restorable_ranges.iter().enumerate().filter(|(_, range)| is_unplanned(range)) {
        let (revision, since) = (range.from.revision, format_time(range.since_s()));
        if let Some(before) = restorable_ranges[..position].last() {
            // A new base is briefly ahead of the log.
            let is_ahead = |manifest: &BackupManifest| manifest.index <= before.last && !manifest.has_ended;
            if series.manifest.as_ref().is_some_and(is_ahead) && series.logs.iter().all(|log| log.last <= before.last) {
                continue;
            }
            let until = format_time(before.until_s);
            gaps.push(format!(
                "There is a gap between revision {} at {until} and revision {revision} at {since}.",
                before.revision
            ));
        } else if series
            .logs
            .iter()
            .any(|log| log.last < range.from.index && log.unix_s + FIRST_BASE_S < range.from.unix_s)
        {
            gaps.push(format!(
                "Nothing before revision {revision} at {since} can be restored: a copy of the store is missing."
            ));
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_backup::names::{BaseName, LogName};

    #[test]
    fn a_late_first_base_is_not_a_missing_one() {
        let gaps_after = |delay_s: i64| {
            let unix_s = now_s();
            let logs = vec![LogName { first: 4, last: 9, revision: 5, unix_s: unix_s - delay_s }];
            gaps(&StoredSeries { logs, bases: vec![BaseName { index: 20, revision: 8, unix_s }], ..Default::default() })
        };

        assert!(gaps_after(20).is_empty());
        assert!(gaps_after(600)[0].ends_with("a copy of the store is missing."));
    }
}
