//! `quorate backup`: lists, verifies, restores and prunes a continuous backup. `quorate ctl backup` starts one.
//!
//! Invariants: only `prune` changes the backup, and it can show first what it would remove. A restore leaves either a
//! data directory at the wanted restore point, or none.

mod prune;
mod tree;
mod verify;

pub(super) use tree::ROOT;

use super::directories::{client_warning, cluster, directories, next_step, path, revision_bump};
use quorate_backup::catalog::{Run, survey};
use quorate_backup::choice::{owner, time};
use quorate_backup_storage::{Objects, Purpose, open};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::progress::Progress;
use quorate_cli_common::restored::{Restored, find, key, print_notes, target};
use quorate_cli_common::retention::describe;
use quorate_datadir::build::ensure_vacant;
use quorate_datadir::from_backup::RestorePoint;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{counted, size_text};
use quorate_store::meta::timeline::Beginning;

/// The command path that help and errors show.
pub(super) const PROGRAM: &str = "quorate backup";

const WANTED: &str = "name the backup destination: s3://BUCKET/PREFIX, gs://, az:// or a directory";

/// Opens the backup destination that the only argument names, and lists its backup series.
fn surveyed(values: &Values) -> Result<(Objects, Vec<Run>), Failure> {
    let [url] = &values.words[..] else { return Err(Failure::arguments(WANTED)) };
    let storage = open(url, Purpose::Read).map_err(anyhow::Error::from)?;
    let runs = survey(&storage).map_err(anyhow::Error::from)?;
    Ok((storage, runs))
}

/// Finds the restore point that the flags select.
fn chosen(values: &Values, words: usize) -> Result<RestorePoint, Failure> {
    if values.words.len() != words {
        return Err(Failure::arguments(WANTED));
    }
    let target = target(values.text("to")).map_err(Failure::arguments)?;
    Ok(find(&values.words[0], values.text("order"), target, key(values)?)?)
}

pub(super) fn list(values: &Values) -> Result<(), Failure> {
    let (_, runs) = surveyed(values)?;
    for run in &runs {
        println!("{}  {}", run.directory, size_text(run.objects.values().map(|object| object.bytes).sum()));
        if let Some(manifest) = &run.manifest {
            let seal = if manifest.key_id == 0 {
                "not encrypted".to_owned()
            } else {
                quorate_backup::key::describe(manifest.key_id)
            };
            println!("  of {}; {seal}; keeps {}", owner(run), describe(manifest.retention.unwrap_or_default()));
        }

        let stretches = run.sound().stretches();
        for stretch in &stretches {
            let (since, until) = (time(stretch.since_s()), time(stretch.until_s));
            let (first, last, later) =
                (stretch.from.revision, stretch.revision, if stretch.is_open { " or later" } else { "" });
            println!("  any moment from {since} (revision {first}) to {until} (revision {last}{later})");
        }
        match stretches.last() {
            None => println!("  nothing can be restored: it has no whole copy of the store"),
            Some(stretch) if stretch.last < run.end() => {
                println!("  later changes were uploaded, but a part of them is missing or damaged")
            }
            Some(_) => {}
        }
        if let Some(manifest) = run.manifest.as_ref().filter(|manifest| !manifest.damaged.is_empty()) {
            println!("  the members found {} damaged", counted(manifest.damaged.len() as u64, "object"));
        }
    }

    if runs.iter().all(|run| run.sound().bases.is_empty()) {
        return Err(Failure::failed("nothing can be restored, because the backup has no complete copy of a store"));
    }
    Ok(())
}

pub(super) fn restore(values: &Values) -> Result<(), Failure> {
    let revision_bump = revision_bump(values)?;
    let cluster = cluster(values)?;
    let directories = directories(values, &format!("{}.etcd", values.text("name")));
    ensure_vacant(&directories)?;
    let mut found = chosen(values, 1)?;
    found.accepts_differences = values.is_set("accept-differences");

    let (beginning, mut progress) = (Beginning { revision_bump, ..Beginning::default() }, Progress::of_bytes());
    let mut report = |bytes, total: Option<u64>| match total {
        Some(total) => progress.report_of(bytes, total),
        None => progress.tell(bytes),
    };
    let (built, outcome) =
        found.build(&directories, &cluster, beginning, &mut |note| eprintln!("{note}"), &mut report)?;
    drop(progress);

    print_notes(&outcome);
    let (url, data) = (&values.words[0], directories.data.display());
    println!("Restored {url} into {data}: revision {}", built.checkpoint.revision);
    println!("It holds {}.", outcome.restore_point());
    println!("{}", next_step(values, &directories));
    eprintln!("{}", client_warning(revision_bump));
    Ok(())
}

pub(super) fn export(values: &Values) -> Result<(), Failure> {
    let [_, file] = &values.words[..] else {
        return Err(Failure::arguments("export takes the backup destination and the name of a file"));
    };
    if path(file).exists() {
        return Err(Failure::failed(format!("{file} already exists")));
    }
    let mut found = chosen(values, 2)?;
    found.accepts_differences = values.is_set("accept-differences");
    let (restored, outcome) = Restored::of(&mut found)?;
    print_notes(&outcome);
    restored.export(&path(file))?;

    let revision = outcome.reached.revision;
    println!("Wrote revision {revision} to {file}: restore it with etcdutl or `quorate utl snapshot restore`");
    println!("It holds {}.", outcome.restore_point());
    Ok(())
}
