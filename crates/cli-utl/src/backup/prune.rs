//! `backup prune`: removes the objects that are past their retention, as each cluster has recorded it or as the flags give it.

use super::open_and_list;
use quorate_backup::catalog::StoredSeries;
use quorate_backup::manifest::SILENCE_S_MAX;
use quorate_backup::restore_plan::has_concurrent_cluster;
use quorate_backup::retention::expired_objects;
use quorate_backup::storage::ObjectStorage;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::point::now_s;
use quorate_cli_common::retention::RetentionFlags;
use quorate_go_compat::flags::Values;
use quorate_go_compat::size_text;
use quorate_proto::quoratepb::BackupRetention;

/// The retention of a backup series of release 0.2.0, which records none.
const FOREVER: BackupRetention = BackupRetention { all_s: i64::MAX, hourly_s: i64::MAX, daily_s: i64::MAX };

pub(super) fn prune(values: &Values) -> Result<(), Failure> {
    let given = RetentionFlags::read(values).map_err(|error| Failure::arguments(error.to_string()))?;
    let ((storage, all_series), now_s) = (open_and_list(values)?, now_s());
    let chosen: Vec<&StoredSeries> =
        all_series.iter().filter(|series| series.directory.starts_with(values.text("order"))).collect();
    if !given.is_empty() && chosen.iter().any(|series| has_concurrent_cluster(&chosen, series.lineage(), now_s)) {
        let message = "several clusters back up to this destination: choose a backup series with --order, as `quorate backup list` shows it";
        return Err(Failure::failed(message));
    }

    let (mut expired, mut bytes) = (Vec::new(), 0);
    for series in &chosen {
        let newest = all_series.iter().rfind(|other| other.lineage() == series.lineage()).unwrap_or(series);
        let recorded = newest.manifest.as_ref().and_then(|manifest| manifest.retention);
        if recorded.is_none() && !given.is_complete() {
            eprintln!(
                "{} does not say how long it is kept. Give --keep, --keep-hourly and --keep-daily to prune it.",
                series.directory
            );
        }

        // A cluster's latest restore point is kept, unless --running names another series. A series without a base has none.
        let succeeds = |other: &StoredSeries| {
            other.directory > series.directory && (series.manifest.is_none() || other.lineage() == series.lineage())
        };
        let is_newest = !all_series.iter().any(|other| succeeds(other) && !other.without_damaged().bases.is_empty());
        let is_recently_active = series
            .manifest
            .as_ref()
            .is_some_and(|manifest| !manifest.has_ended && now_s - manifest.covered_unix_s <= SILENCE_S_MAX);
        let is_running = match values.text("running") {
            "" => is_newest || is_recently_active,
            running => series.directory.starts_with(running) || is_recently_active,
        };
        let names = expired_objects(series, is_running, &given.apply_to(recorded.unwrap_or(FOREVER)), now_s);
        bytes += names.iter().filter_map(|name| series.objects.get(name)).map(|object| object.bytes).sum::<u64>();
        expired.extend(names);
    }

    let (count, total) = (expired.len(), chosen.iter().map(|series| series.objects.len()).sum::<usize>());
    if values.is_set("dry-run") {
        expired.iter().for_each(|name| println!("{name}"));
        println!("{count} of {total} objects would go, {}; nothing was removed.", size_text(bytes));
        return Ok(());
    }
    storage.remove(&expired).map_err(anyhow::Error::from)?;
    println!("Removed {count} of {total} objects, {}.", size_text(bytes));
    Ok(())
}
