//! Replays a backup from its oldest base, and shows its store before each compaction, so that none hides a version.
//!
//! Invariant: the user is told of every span of wanted revisions whose changes could not be read.

use std::cell::{Cell, RefCell};

use quorate_backup::restore::BackupReader;
use quorate_backup::restore_plan::format_time;
use quorate_cli_common::point::Point;
use quorate_cli_common::restored::{Restored, print_notes};
use quorate_datadir::from_backup::{RestoreOutcome, RestorePoint};
use quorate_go_compat::io_text::with_causes;
use quorate_store::reader::StoreReader;
use quorate_store::store::Store;

/// Gives `visit` each state up to the restore point, and the revision up to which it has seen all versions. Returns the revision of that
/// point. It blocks.
///
/// With `since`, it begins at the newest base before that point, and `visit` must judge the spans that could not be read.
pub(super) fn read(
    found: &RestorePoint,
    since: Option<Point>,
    visit: impl Fn(&StoreReader, i64) -> anyhow::Result<()>,
) -> anyhow::Result<i64> {
    let plans: Vec<_> = found.plan.for_each_base(found.lineage("")).collect();
    let first =
        since.and_then(|since| plans.iter().rposition(|plan| since.is_after(plan.base.revision, plan.base.unix_s)));

    // That revision, and the first error of a visit.
    let (seen, unreadable) = (Cell::new(first.map_or(0, |first| plans[first].base.revision)), RefCell::new(None));
    let collect = |store: &Store| {
        let reader = store.reader();
        if let Err(error) = visit(&reader, seen.get()) {
            unreadable.borrow_mut().get_or_insert(error);
        }
        seen.set(seen.get().max(reader.revision()));
    };

    // The series and the log index that the last replay has reached.
    let mut covered = (String::new(), 0);
    for plan in plans.into_iter().skip(first.unwrap_or(0)) {
        let (base, directory) = (plan.base, &plan.series.directory);
        if *directory == covered.0 && base.index <= covered.1 {
            continue;
        }
        let (revision, time) = (base.revision, format_time(base.unix_s));
        match seen.get() {
            _ if since.is_some() => {}
            0 => eprintln!("Reading the backup from revision {revision} at {time}."),
            seen if seen < revision => {
                eprintln!("Warning: changes between revision {seen} and revision {revision} at {time} may be missing.")
            }
            _ => {}
        }

        let source = BackupReader::new(&*found.storage, found.key.clone(), &plan).observed_by(&collect);
        let is_last = *directory == found.plan.series.directory;
        match Restored::restore_into_temp(&source, &mut |_| {}) {
            Ok((_, reached)) if is_last && plan.range == found.plan.range => {
                print_notes(&RestoreOutcome { plan: plan.clone(), reached });
                break;
            }
            Ok((_, reached)) => covered = (directory.clone(), reached.index),
            Err(error) if is_last && base == found.plan.base => return Err(error.into()),
            Err(error) => eprintln!("{}; trying a later copy of the store", with_causes(&error)),
        }
    }
    unreadable.take().map_or(Ok(seen.get()), Err)
}
