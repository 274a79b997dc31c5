//! `snapshot status` and `snapshot restore`: describe a snapshot file, and create a data directory from it.

use super::directories::{
    client_warning, cluster, directories, ensure_file, io_text, is_called_as_etcd, next_step, path, revision_note,
    timeline_start,
};
use super::log;
use super::output;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::Format;
use quorate_cli_common::progress::Progress;
use quorate_cli_common::release;
use quorate_datadir::build::ensure_vacant;
use quorate_datadir::reading_disk::ReadingFile;
use quorate_datadir::restore::{HashCheck, check_sum_if_present, restore as restore_file};
use quorate_etcd_files::bbolt::Reader;
use quorate_etcd_files::content::Content;
use quorate_etcd_files::schema;
use quorate_etcd_files::status::status as status_of;
use quorate_go_compat::flags::Values;
use serde_json::Value;

/// The source locations in etcdutl's log lines of a restore.
const RESTORING: &str = "snapshot/v3_snapshot.go:306";
const RESTORED: &str = "snapshot/v3_snapshot.go:334";
const TRIMMING: &str = "schema/membership.go:125";
const ADDED: &str = "membership/cluster.go:408";
const BUMPING: &str = "snapshot/v3_snapshot.go:389";
const MARKING: &str = "snapshot/v3_snapshot.go:404";

/// Opens a backend file and looks at every page.
pub(super) fn open_sound(word: &str) -> Result<Reader, Failure> {
    quorate_datadir::layout::ensure_not_placeholder(&path(word))?;
    let file = ReadingFile::open(&path(word)).map_err(|error| Failure::failed(io_text("open", word, &error)))?;
    let reader = Reader::open(file).map_err(|error| Failure::failed(error.to_string()))?;
    reader
        .check()
        .map_err(|error| Failure::failed(format!("snapshot file integrity check failed. 1 errors found.\n{error}")))?;
    Ok(reader)
}

/// Works like [`open_sound`], and also verifies the checksum of a snapshot. A copy of etcd's data file has none.
fn open_verified(word: &str) -> Result<Reader, Failure> {
    let reader = open_sound(word)?;
    check_sum_if_present(&path(word)).map_err(|error| Failure::failed(format!("{word} is corrupt: {error}")))?;
    Ok(reader)
}

/// How far the data of a snapshot goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revisions {
    /// The revision of the keys.
    pub keys: i64,
    /// The revision of users and roles.
    pub auth: u64,
    /// The index of the v2 keys, or 0 if there are none. Changes of the members raise it too.
    pub v2: u64,
}

/// Returns the revisions of a file, or `None` if it is no intact snapshot.
pub fn revisions(word: &str) -> Option<Revisions> {
    revisions_in(&open_verified(word).ok()?)
}

/// Works like [`revisions`], but reads only a few pages, so the file may be corrupt.
pub fn unverified_revisions(word: &str) -> Option<Revisions> {
    revisions_in(&Reader::open(ReadingFile::open(&path(word)).ok()?).ok()?)
}

fn revisions_in(reader: &Reader) -> Option<Revisions> {
    let checkpoint = Content::read(reader).ok()?.checkpoint;
    let last = reader.bucket(schema::KEY).ok()?.map_or(Ok(None), |keys| reader.last_key(&keys)).ok()?;
    let newest = if let Some(last) = last { schema::parse_revision(&last)?.0.main } else { 0 };
    let keys = newest.max(checkpoint.compact_revision);
    let v2 = checkpoint.v2.filter(|tree| !tree.nodes.is_empty()).map_or(0, |tree| tree.index);
    Some(Revisions { keys, auth: checkpoint.auth.map_or(0, |auth| auth.revision), v2 })
}

/// Checks a snapshot file, and prints its figures.
pub fn status(values: &Values) -> Result<(), Failure> {
    let [file] = &values.words[..] else {
        return Err(Failure::arguments("snapshot status requires exactly one argument"));
    };
    ensure_file(file)?;
    let form = Format::read(values.text("write-out"))?;
    let reader = open_verified(file)?;
    let mut progress = Progress::new("records");
    let status =
        status_of(&reader, &mut |count| progress.update(count)).map_err(|error| Failure::failed(error.to_string()))?;
    drop(progress);
    print!("{}", output::status(&status, form, release::selected(&values.program)?)?);
    Ok(())
}

/// Creates a data directory from a snapshot file.
pub fn restore(values: &Values) -> Result<(), Failure> {
    let [file] = &values.words[..] else {
        return Err(Failure::arguments("snapshot restore requires exactly one argument"));
    };
    let timeline_start = timeline_start(values)?;
    let revision_bump = timeline_start.revision_bump;
    let cluster = cluster(values)?;
    let directories = directories(values, &format!("{}.etcd", values.text("name")));
    ensure_vacant(&directories)?;
    let data = directories.data.display().to_string();
    let wal = match values.text("wal-dir") {
        "" => directories.member().join("wal").display().to_string(),
        wal => wal.to_owned(),
    };
    let fields: [(&str, Value); 5] = [
        ("path", file.as_str().into()),
        ("wal-dir", wal.into()),
        ("data-dir", data.clone().into()),
        ("snap-dir", directories.member().join("snap").display().to_string().into()),
        ("initial-memory-map-size", values.uint("initial-memory-map-size").into()),
    ];
    // As etcdutl, the command writes that tool's log. As `quorate utl`, it prints the result and the next step instead.
    let is_called_as_etcd = is_called_as_etcd(values);
    let info = |place: &str, text: &str, fields: &[(&str, Value)]| {
        if is_called_as_etcd {
            log::info(place, text, fields);
        }
    };
    info(RESTORING, "restoring snapshot", &fields);
    let check = if values.is_set("skip-hash-check") { HashCheck::Skipped } else { HashCheck::Required };
    if let Err(error) = std::fs::File::open(path(file)) {
        return Err(Failure::failed(io_text("open", file, &error)));
    }
    let mut progress = Progress::new("records");
    let built =
        restore_file(&path(file), &directories, &cluster, check, timeline_start, &mut |count| progress.update(count))?;
    drop(progress);
    info(TRIMMING, "Trimming membership information from the backend...", &[]);
    if revision_bump > 0 {
        let revision = built.checkpoint.revision;
        info(
            BUMPING,
            "bumping latest revision",
            &[
                ("latest-revision", built.latest_revision.into()),
                ("bump-amount", revision_bump.into()),
                ("new-latest-revision", revision.into()),
            ],
        );
        info(MARKING, "marking revision compacted", &[("revision", revision.into())]);
    }
    for member in &cluster.members {
        info(
            ADDED,
            "added member",
            &[
                ("cluster-id", format!("{:x}", cluster.cluster_id).into()),
                ("local-member-id", "0".into()),
                ("added-peer-id", format!("{:x}", member.id).into()),
                ("added-peer-peer-urls", member.peer_urls.clone().into()),
                ("added-peer-is-learner", false.into()),
            ],
        );
    }
    info(RESTORED, "restored snapshot", &fields);
    if !is_called_as_etcd {
        println!("Restored {file} into {data}: revision {}", built.checkpoint.revision);
        println!("{}{}", revision_note(&built), next_step(values, &directories));
        eprintln!("{}", client_warning(&built));
    }
    Ok(())
}
