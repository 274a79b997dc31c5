//! `quorate backup`: what a continuous backup holds, and the way back to any moment of it.
//!
//! Not here: starting one (`quorate ctl backup`). The invariants: only `prune` changes anything in the backup, and what it would remove
//! can be seen first; a folder that is made holds the wanted moment, or is not there.

mod tree;

pub(super) use tree::ROOT;

use super::folders::{cluster, folders, next_step, path, revision_bump};
use crate::ctl::failure::Failure;
use crate::progress::Progress;
use crate::restored::{Found, Restored, key, target};
use quorate_backup::catalog::runs;
use quorate_backup::depot::Depot;
use quorate_backup::names::run_of;
use quorate_backup::restore::Reached;
use quorate_backup::retention::superfluous;
use quorate_depot::{Objects, Purpose, open};
use quorate_folder::build::{Plan as FolderPlan, build, ensure_vacant};
use quorate_proto::quoratepb::BackupRetention;
use quorate_store::store::Store;
use quorate_text::flags::Values;
use quorate_text::{Moment, counted, size_text};
use std::time::{SystemTime, UNIX_EPOCH};

/// How the program is called that these commands belong to.
pub(super) const PROGRAM: &str = "quorate backup";

const WANTED: &str = "say where the backup is: s3://BUCKET/FOLDER, gs://, az:// or a folder";

fn depot(values: &Values) -> Result<Objects, Failure> {
    let [url] = &values.words[..] else { return Err(Failure::arguments(WANTED)) };
    open(url, Purpose::Read).map_err(|error| Failure::failed(error.to_string()))
}

/// What the flags want restored.
fn chosen(values: &Values, words: usize) -> Result<Found, Failure> {
    if values.words.len() != words {
        return Err(Failure::arguments(WANTED));
    }
    let target = target(values.text("to")).map_err(Failure::arguments)?;
    Ok(Found::find(&values.words[0], values.text("order"), target, key(values)?)?)
}

pub(super) fn list(values: &Values) -> Result<(), Failure> {
    let listed = depot(values)?.list("").map_err(|error| Failure::failed(error.to_string()))?;
    let runs = runs(&listed);
    if runs.iter().all(|run| run.bases.is_empty()) {
        return Err(Failure::failed("there is no whole copy of a store"));
    }
    for run in &runs {
        println!("{}  {}", run.folder, size_text(run.bytes));
        for stretch in run.stretches() {
            let (from, last) = (stretch.from, Moment::of_unix_s(stretch.unix_s).to_seconds());
            let begin = Moment::of_unix_s(from.unix_s).to_seconds();
            println!(
                "  any moment from {begin} (revision {}) to {last} (revision {})",
                from.revision, stretch.revision
            );
        }
    }
    Ok(())
}

pub(super) fn restore(values: &Values) -> Result<(), Failure> {
    let revision_bump = revision_bump(values)?;
    let cluster = cluster(values)?;
    let folders = folders(values, &format!("{}.etcd", values.text("name")));
    ensure_vacant(&folders)?;
    let mut found = chosen(values, 1)?;
    found.accepts_differences = values.is_set("accept-differences");
    let built = found.restore(|source, base_bytes| {
        build(&folders, &cluster, |seed| {
            let mut progress = Progress::of_bytes();
            let checkpoint = source.seed(seed, &mut |bytes| progress.tell_of(bytes, base_bytes))?;
            let on_top = move |store: &mut Store| {
                tell_differences(source.replay(store, &mut |bytes| progress.tell(base_bytes + bytes))?);
                Ok(())
            };
            let position = Some((cluster.members.len() as u64, 1));
            Ok((checkpoint, FolderPlan { on_top: Some(Box::new(on_top)), position, revision_bump }))
        })
    })?;
    let (url, data) = (&values.words[0], folders.data.display());
    println!("Restored {url} into {data}: revision {}", built.checkpoint.revision);
    println!("{}", next_step(values, &folders));
    Ok(())
}

fn tell_differences(Reached { compared, differing, .. }: Reached) {
    if differing > 0 {
        eprintln!("Compared with the members' data at {}: it differs at {differing}.", counted(compared, "moment"));
    }
}

pub(super) fn verify(values: &Values) -> Result<(), Failure> {
    let (restored, reached) = Restored::of(chosen(values, 1)?)?;
    let stats = restored.store().reader().stats();
    println!(
        "The backup is whole: restored revision {} with {}, and compared it with the members' data at {}.",
        reached.revision,
        counted(stats.keys, "key"),
        counted(reached.compared, "moment")
    );
    Ok(())
}

pub(super) fn export(values: &Values) -> Result<(), Failure> {
    let [_, file] = &values.words[..] else {
        return Err(Failure::arguments("export takes a backup's URL and the name of a file"));
    };
    if path(file).exists() {
        return Err(Failure::failed(format!("{file} exists already")));
    }
    let mut found = chosen(values, 2)?;
    found.accepts_differences = values.is_set("accept-differences");
    let (restored, reached) = Restored::of(found)?;
    tell_differences(reached);
    restored.export(&path(file))?;
    println!(
        "Wrote revision {} to {file}: restore it with etcdutl or `quorate utl snapshot restore`",
        reached.revision
    );
    Ok(())
}

pub(super) fn prune(values: &Values) -> Result<(), Failure> {
    let depot = depot(values)?;
    let seconds = |name| i64::try_from(values.duration(name).as_secs()).unwrap_or(i64::MAX);
    let retention =
        BackupRetention { all_s: seconds("keep"), hourly_s: seconds("keep-hourly"), daily_s: seconds("keep-daily") };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let listed = depot.list("").map_err(|error| Failure::failed(error.to_string()))?;
    let runs = runs(&listed);
    let running = values.text("running");
    // Nobody here knows whether members still add to the newest one: its last moment stays.
    let newest = runs.last().map(|run| run.folder.clone()).unwrap_or_default();
    let is_running = |folder: &str| if running.is_empty() { folder == newest } else { folder.starts_with(running) };
    let mut gone = Vec::new();
    for run in runs.iter().filter(|run| run_of(&run.folder).is_some()) {
        gone.extend(superfluous(run, is_running(&run.folder), &retention, now_s));
    }
    let bytes: u64 = listed.iter().filter(|object| gone.contains(&object.name)).map(|object| object.bytes).sum();
    let count = gone.len();
    if values.is_set("dry-run") {
        gone.iter().for_each(|name| println!("{name}"));
        println!("{count} of {} objects would go, {}; nothing was removed.", listed.len(), size_text(bytes));
        return Ok(());
    }
    depot.remove(&gone).map_err(|error| Failure::failed(error.to_string()))?;
    println!("Removed {count} of {} objects, {}.", listed.len(), size_text(bytes));
    Ok(())
}
