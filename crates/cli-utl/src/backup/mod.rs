//! `quorate backup`: lists, verifies, restores and prunes a continuous backup. `quorate ctl backup` starts one.
//!
//! Invariants: only `prune` changes the backup, and it can show first what it would remove. A restore leaves either a
//! data directory at the wanted restore point, or none.

mod prune;
#[cfg(test)]
mod tests;
mod tree;
mod verify;

pub(super) use tree::ROOT;

use super::directories::{client_warning, cluster, directories, next_step, path, revision_note, timeline_start};
use quorate_backup::catalog::{StoredSeries, list_all};
use quorate_backup::restore_plan::{describe_owner, format_time};
use quorate_backup_storage::{DestinationClient, Purpose, open};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::progress::Progress;
use quorate_cli_common::restored::{Restored, find, key, print_notes, target};
use quorate_cli_common::retention::describe;
use quorate_datadir::build::ensure_vacant;
use quorate_datadir::from_backup::RestorePoint;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{counted, size_text};

/// The command path that help and errors show.
pub(super) const PROGRAM: &str = "quorate backup";

const DESTINATION_MISSING: &str = "name the backup destination: s3://BUCKET/PREFIX, gs://, az:// or a directory";

/// Opens the backup destination that the only argument names, and lists its backup series.
fn open_and_list(values: &Values) -> Result<(DestinationClient, Vec<StoredSeries>), Failure> {
    let [url] = &values.words[..] else { return Err(Failure::arguments(DESTINATION_MISSING)) };
    let storage = open(url, Purpose::Read).map_err(anyhow::Error::from)?;
    let all_series = list_all(&storage).map_err(anyhow::Error::from)?;
    Ok((storage, all_series))
}

/// Finds the restore point that the flags select.
fn find_restore_point(values: &Values, words: usize) -> Result<RestorePoint, Failure> {
    if values.words.len() != words {
        return Err(Failure::arguments(DESTINATION_MISSING));
    }
    let target = target(values.text("to")).map_err(|error| Failure::arguments(error.to_string()))?;
    Ok(find(&values.words[0], values.text("order"), target, key(values)?)?)
}

pub(super) fn list(values: &Values) -> Result<(), Failure> {
    let (_, all_series) = open_and_list(values)?;
    for series in &all_series {
        println!("{}  {}", series.directory, size_text(series.objects.values().map(|object| object.bytes).sum()));
        if let Some(manifest) = &series.manifest {
            let encryption = if manifest.key_id == 0 {
                "not encrypted".to_owned()
            } else {
                quorate_backup::key::describe(manifest.key_id)
            };
            println!(
                "  of {}; {encryption}; keeps {}",
                describe_owner(series),
                describe(manifest.retention.unwrap_or_default())
            );
        }

        let restorable_ranges = series.without_damaged().restorable_ranges();
        for range in &restorable_ranges {
            let (since, until) = (format_time(range.since_s()), format_time(range.until_s));
            let (first, last, later) =
                (range.from.revision, range.revision, if range.is_open { " or later" } else { "" });
            println!("  any moment from {since} (revision {first}) to {until} (revision {last}{later})");
        }
        match restorable_ranges.last() {
            None => println!("  nothing can be restored: it has no whole copy of the store"),
            Some(range) if range.last < series.end() => {
                println!("  later changes were uploaded, but a part of them is missing or damaged")
            }
            Some(_) => {}
        }
        if let Some(manifest) = series.manifest.as_ref().filter(|manifest| !manifest.damaged.is_empty()) {
            println!("  the members found {} damaged", counted(manifest.damaged.len() as u64, "object"));
        }
    }

    if all_series.iter().all(|series| series.without_damaged().bases.is_empty()) {
        return Err(Failure::failed("nothing can be restored, because the backup has no complete copy of a store"));
    }
    Ok(())
}

pub(super) fn restore(values: &Values) -> Result<(), Failure> {
    let timeline_start = timeline_start(values)?;
    let cluster = cluster(values)?;
    let directories = directories(values, &format!("{}.etcd", values.text("name")));
    ensure_vacant(&directories)?;
    let mut found = find_restore_point(values, 1)?;
    found.accepts_differences = values.is_set("accept-differences");

    let mut progress = Progress::of_bytes();
    let mut report = |bytes, total: Option<u64>| match total {
        Some(total) => progress.update_with_total(bytes, total),
        None => progress.update(bytes),
    };
    let (built, outcome) =
        found.build(&directories, &cluster, timeline_start, &mut |note| eprintln!("{note}"), &mut report)?;
    drop(progress);

    print_notes(&outcome);
    let (url, data) = (&values.words[0], directories.data.display());
    println!("Restored {url} into {data}: revision {}", built.checkpoint.revision);
    println!("It holds {}.", outcome.restore_point());
    println!("{}{}", revision_note(&built), next_step(values, &directories));
    eprintln!("{}", client_warning(&built));
    Ok(())
}

pub(super) fn export(values: &Values) -> Result<(), Failure> {
    let [_, file] = &values.words[..] else {
        return Err(Failure::arguments("export takes the backup destination and the name of a file"));
    };
    if path(file).exists() {
        return Err(Failure::failed(format!("{file} already exists")));
    }
    let mut found = find_restore_point(values, 2)?;
    found.accepts_differences = values.is_set("accept-differences");
    let (restored, outcome) = Restored::of(&mut found)?;
    print_notes(&outcome);
    restored.export(&path(file))?;

    let revision = outcome.reached.revision;
    println!("Wrote revision {revision} to {file}: restore it with etcdutl or `quorate utl snapshot restore`");
    println!("It holds {}.", outcome.restore_point());
    Ok(())
}
