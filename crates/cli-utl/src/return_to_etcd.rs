//! `return-to-etcd`: gives a data directory that was migrated in place back to etcd, and says which writes etcd lacks.

use super::directories::path;
use quorate_cli_common::failure::Failure;
use quorate_datadir::adopt::way_back::{self, Stage};
use quorate_datadir::layout::DataDirectories;
use quorate_go_compat::flags::Values;
use quorate_proto::quoratepb::DataSummary;

pub(super) fn return_to_etcd(values: &Values) -> Result<(), Failure> {
    let [data] = &values.words[..] else {
        return Err(Failure::arguments("return-to-etcd requires exactly one argument: the member's data directory"));
    };
    let wal = values.text("wal-dir");
    let directories = DataDirectories { data: path(data), wal: (!wal.is_empty()).then(|| path(wal)) };

    let own_writes = match way_back::inspect(&directories)? {
        Stage::Open => {
            println!("{data} belongs to etcd already. Nothing was changed.");
            return Ok(());
        }
        Stage::Closed => "This member has none, but other members may.".to_owned(),
        Stage::Migrated(Ok(summary)) => own_writes(&summary),
        Stage::Migrated(Err(error)) => format!("This member's are unknown, because its data cannot be read: {error:#}"),
        Stage::Returning => "An interrupted return has begun to set this member's aside.".to_owned(),
    };
    println!("etcd will lack all writes since the takeover, also to leases, users and members.\n{own_writes}");
    if values.is_set("dry-run") {
        println!("Nothing was changed. To keep those writes, return with a snapshot (docs/migration.md).");
        return Ok(());
    }

    let aside = way_back::put_back(&directories)?;
    println!("{data} belongs to etcd again.");
    for directory in aside.into_iter().flat_map(|aside| [aside.data].into_iter().chain(aside.wal)) {
        println!("Quorate's files are kept in {}.", directory.display());
    }
    println!(
        "Return every other member too. Then give the services etcd's own program again, start them, and restart the clients."
    );
    Ok(())
}

/// Describes the writes since the takeover. A member that was killed has the last ones only in its log.
fn own_writes(summary: &DataSummary) -> String {
    let DataSummary { revision, unapplied, .. } = *summary;
    // The timeline of a recovery or a restore has a parent, and does not begin at the takeover.
    let timeline = summary.timeline.filter(|timeline| timeline.parent == 0 && timeline.parted_revision > 0);
    let stored = match timeline.map(|timeline| timeline.parted_revision) {
        Some(taken) if taken + 1 == revision => format!("This member has revision {revision} of them"),
        Some(taken) if taken < revision => format!("This member has revisions {} to {revision} of them", taken + 1),
        Some(_) => format!("This member's store is still at the takeover's revision {revision}"),
        None => format!("This member's store is at revision {revision}"),
    };
    if unapplied == 0 {
        format!("{stored}.")
    } else {
        format!("{stored}, and its log has up to {unapplied} later writes.")
    }
}
