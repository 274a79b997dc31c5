//! `import`: converts the data directory of a stopped etcd into a new data directory for Quorate.

use super::directories::{cluster, directories, next_step, path, revision_note, timeline_start};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::fingerprint_note;
use quorate_cli_common::progress::Progress;
use quorate_datadir::import::import as import_directory;
use quorate_go_compat::flags::Values;
use quorate_proto::quoratepb::V2Record;

pub(super) fn import(values: &Values) -> Result<(), Failure> {
    let [from] = &values.words[..] else {
        return Err(Failure::arguments("import requires exactly one argument: the data directory of a stopped etcd"));
    };
    let timeline_start = timeline_start(values)?;
    let cluster = cluster(values)?;
    let directories = directories(values, &format!("{}.quorate", values.text("name")));
    let old_wal = values.text("etcd-wal-dir");
    let old_wal = (!old_wal.is_empty()).then(|| path(old_wal));
    let mut progress = Progress::new("records");
    let imported =
        import_directory(&path(from), old_wal.as_deref(), &directories, &cluster, timeline_start, &mut |count| {
            progress.update(count)
        })?;
    drop(progress);
    let checkpoint = &imported.built.checkpoint;
    println!(
        "Imported {from} into {}: {} records of its data file and {} entries of its log, {} leases, revision {}",
        directories.data.display(),
        imported.records,
        imported.replayed,
        checkpoint.leases.len(),
        checkpoint.revision,
    );
    if let Some(text) = checkpoint.v2.as_ref().and_then(v2_text) {
        println!("{text}");
    }
    if imported.lacks_v2 {
        println!(
            "Left out: the keys of the v2 API, if there were any. Their newest snapshot (member/snap/*.snap) or files of the \
             log after it are missing or corrupt."
        );
    }
    if imported.uncommitted > 0 {
        println!(
            "Among them are {} entries at the end of its log that it did not know to be committed: they may have been \
             acknowledged. If another member of that cluster has more, import that one instead.",
            imported.uncommitted
        );
    }
    if imported.has_other_voters {
        println!(
            "The old cluster had other members. If clients wrote while the members were being stopped, the others have more data: import \
             the directory with the highest revision."
        );
    }
    println!(
        "{}{}{}",
        fingerprint_note(&cluster, &imported.built),
        revision_note(&imported.built),
        next_step(values, &directories)
    );
    Ok(())
}

/// Describes the data of the v2 API, if there is any.
fn v2_text(tree: &V2Record) -> Option<String> {
    let count = |directory: &[u8]| quorate_store::v2::count_nodes(tree, directory);
    let (keys, users, roles) = (count(b"/1/"), count(b"/2/users/"), count(b"/2/roles/"));
    let text =
        format!("Of the v2 API: {keys} keys and directories, {users} users, {roles} roles, index {}", tree.index);
    (keys + users + roles > 0).then_some(text)
}
