//! `backup verify`: performs a trial restore. Without `--to`, it also reads the cluster's other objects, and looks for gaps.

use super::chosen;
use quorate_backup::catalog::{Run, Stretch};
use quorate_backup::choice::{Target, time};
use quorate_backup::names::Name;
use quorate_backup::object::ReadBack;
use quorate_backup::storage::Listed;
use quorate_backup::{key, retention};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::point::now_s;
use quorate_cli_common::restored::{Restored, print_notes};
use quorate_datadir::from_backup::RestorePoint;
use quorate_go_compat::counted;
use quorate_go_compat::flags::Values;
use quorate_proto::quoratepb::BackupManifest;
use std::collections::BTreeMap;

/// The first copy of a backup series is taken within this many seconds of its first upload.
const FIRST_COPY_S: i64 = 2;

pub(super) fn verify(values: &Values) -> Result<(), Failure> {
    let mut found = chosen(values, 1)?;
    let (restored, outcome) = Restored::of(&mut found)?;
    print_notes(&outcome);

    let is_of_all = outcome.plan.target == Target::End;
    let mut flaws = Flaws::default();
    for run in found.lineage(values.text("order")).filter(|_| is_of_all) {
        flaws.look_at(&found, run)?;
    }

    let verdict = if is_of_all && flaws.lines.is_empty() { "The backup is whole" } else { "That moment is sound" };
    println!(
        "{verdict}: restored revision {} with {}, and compared it with the members' data at {}.",
        outcome.reached.revision,
        counted(restored.store().reader().stats().keys, "key"),
        counted(outcome.reached.compared, "moment")
    );
    println!("It is {}.", outcome.restore_point());
    flaws.lines.iter().for_each(|line| println!("{line}"));
    match flaws.unknown_damage {
        0 => Ok(()),
        count => {
            Err(Failure::failed(format!("{} cannot be read: check the backup destination", counted(count, "object"))))
        }
    }
}

/// The problems outside the restore point that was verified.
#[derive(Default)]
struct Flaws {
    lines: Vec<String>,
    /// Damaged objects that the members have not made up for with a new copy.
    unknown_damage: u64,
}

impl Flaws {
    fn look_at(&mut self, found: &RestorePoint, run: &Run) -> anyhow::Result<()> {
        let manifest = run.manifest.clone().unwrap_or_default();
        if run.directory != found.plan.run.directory && !key::fits(found.key.as_ref(), manifest.key_id) {
            self.lines.push(format!(
                "Backup series {} was not read: it needs {}.",
                run.directory,
                key::describe(manifest.key_id)
            ));
            return Ok(());
        }

        let damaged = damaged(found, run)?;
        let sound = run.only(|path| !damaged.contains_key(path));
        self.lines.extend(gaps(&sound));
        if sound.bases.is_empty() && !run.logs.is_empty() {
            self.lines.push(format!("Backup series {} has no complete copy of the store.", run.directory));
        }
        self.lines.extend(damaged.iter().map(|(name, reason)| format!("{name}: {reason}")));
        self.unknown_damage += damaged.keys().filter(|name| !manifest.damaged.contains(name)).count() as u64;
        Ok(())
    }
}

/// Reads the objects that the restore did not. Returns what is wrong with each that is damaged.
fn damaged(found: &RestorePoint, run: &Run) -> anyhow::Result<BTreeMap<String, String>> {
    let (base, logs) = (found.plan.base, found.plan.run.behind(found.plan.base.index));
    let was_read = |name: &Name| match name {
        _ if run.directory != found.plan.run.directory => false,
        Name::Base(other) => *other == base,
        Name::Log(log) => logs.binary_search(log).is_ok(),
    };

    let mut damaged = BTreeMap::new();
    for object in run.names().filter(|name| !was_read(name)).map(|name| run.object(name)) {
        if let Some(reason) = damage_of(found, run, object)? {
            damaged.insert(object.name.clone(), reason);
        }
    }
    Ok(damaged)
}

fn damage_of(found: &RestorePoint, run: &Run, object: &Listed) -> anyhow::Result<Option<String>> {
    match ReadBack::new(object.clone(), found.key.clone()).finish(&*found.storage) {
        Ok(verdict) => Ok(verdict.err().map(|reason| reason.to_string())),
        // The members may have joined or pruned it meanwhile.
        Err(_) if found.storage.list(&run.directory)?.iter().all(|listed| listed.name != object.name) => Ok(None),
        Err(error) => Ok(Some(error.to_string())),
    }
}

/// Returns the gaps in the period for which the retention keeps every revision.
fn gaps(run: &Run) -> Vec<String> {
    let retention = run.manifest.as_ref().and_then(|manifest| manifest.retention).unwrap_or(retention::DEFAULT);
    let is_unplanned = |stretch: &Stretch| stretch.from.unix_s > now_s().saturating_sub(retention.all_s);
    let stretches = run.stretches();

    let mut gaps = Vec::new();
    for (position, stretch) in stretches.iter().enumerate().filter(|(_, stretch)| is_unplanned(stretch)) {
        let (revision, since) = (stretch.from.revision, time(stretch.since_s()));
        if let Some(before) = stretches[..position].last() {
            // A new copy is briefly ahead of the log.
            let is_ahead = |manifest: &BackupManifest| manifest.index <= before.last && !manifest.has_ended;
            if run.manifest.as_ref().is_some_and(is_ahead) && run.logs.iter().all(|log| log.last <= before.last) {
                continue;
            }
            let until = time(before.until_s);
            gaps.push(format!(
                "There is a gap between revision {} at {until} and revision {revision} at {since}.",
                before.revision
            ));
        } else if run
            .logs
            .iter()
            .any(|log| log.last < stretch.from.index && log.unix_s + FIRST_COPY_S < stretch.from.unix_s)
        {
            gaps.push(format!(
                "Nothing before revision {revision} at {since} can be restored: a copy of the store is missing."
            ));
        }
    }
    gaps
}
