//! `backup prune`: removes the objects that are past their retention, as each cluster has recorded it or as the flags give it.

use super::surveyed;
use quorate_backup::catalog::Run;
use quorate_backup::choice::has_rival;
use quorate_backup::manifest::SILENCE_S_MAX;
use quorate_backup::retention::superfluous;
use quorate_backup::storage::ObjectStorage;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::point::now_s;
use quorate_cli_common::retention::Given;
use quorate_go_compat::flags::Values;
use quorate_go_compat::size_text;
use quorate_proto::quoratepb::BackupRetention;

/// The retention of a backup series of release 0.2.0, which records none.
const FOR_EVER: BackupRetention = BackupRetention { all_s: i64::MAX, hourly_s: i64::MAX, daily_s: i64::MAX };

pub(super) fn prune(values: &Values) -> Result<(), Failure> {
    let given = Given::read(values).map_err(Failure::arguments)?;
    let ((storage, runs), now_s) = (surveyed(values)?, now_s());
    let chosen: Vec<&Run> = runs.iter().filter(|run| run.directory.starts_with(values.text("order"))).collect();
    if !given.is_empty() && chosen.iter().any(|run| has_rival(&chosen, run.lineage(), now_s)) {
        let message = "several clusters back up to this destination: choose a backup series with --order, as `quorate backup list` shows it";
        return Err(Failure::failed(message));
    }

    let (mut gone, mut bytes) = (Vec::new(), 0);
    for run in &chosen {
        let newest = runs.iter().rfind(|other| other.lineage() == run.lineage()).unwrap_or(run);
        let noted = newest.manifest.as_ref().and_then(|manifest| manifest.retention);
        if noted.is_none() && !given.is_complete() {
            eprintln!(
                "{} does not say how long it is kept. Give --keep, --keep-hourly and --keep-daily to prune it.",
                run.directory
            );
        }

        // A cluster's latest restore point is kept, unless --running names another series. A series without a copy has none.
        let succeeds = |other: &Run| {
            other.directory > run.directory && (run.manifest.is_none() || other.lineage() == run.lineage())
        };
        let is_newest = !runs.iter().any(|other| succeeds(other) && !other.sound().bases.is_empty());
        let is_heard = run
            .manifest
            .as_ref()
            .is_some_and(|manifest| !manifest.has_ended && now_s - manifest.covered_unix_s <= SILENCE_S_MAX);
        let is_running = match values.text("running") {
            "" => is_newest || is_heard,
            running => run.directory.starts_with(running) || is_heard,
        };
        let names = superfluous(run, is_running, &given.over(noted.unwrap_or(FOR_EVER)), now_s);
        bytes += names.iter().filter_map(|name| run.objects.get(name)).map(|object| object.bytes).sum::<u64>();
        gone.extend(names);
    }

    let (count, total) = (gone.len(), chosen.iter().map(|run| run.objects.len()).sum::<usize>());
    if values.is_set("dry-run") {
        gone.iter().for_each(|name| println!("{name}"));
        println!("{count} of {total} objects would go, {}; nothing was removed.", size_text(bytes));
        return Ok(());
    }
    storage.remove(&gone).map_err(anyhow::Error::from)?;
    println!("Removed {count} of {total} objects, {}.", size_text(bytes));
    Ok(())
}
