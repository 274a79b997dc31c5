//! `snapshot save`: saves a member's whole state to a file.
//!
//! Invariants: the file appears under its name only when it is complete and synced. A snapshot with a higher revision
//! at that name is not overwritten: the command refuses, or keeps it under another name.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::method::Method;
use quorate_proto::quoratepb::StatusQuery;

use crate::client::{Client, Deadline, before};
use crate::invocation::Invocation;
use crate::invocation::QUORATE_PROGRAM;
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::print::write_out;
use quorate_cli_common::progress::Progress;
use quorate_cli_common::release::{self, Release};
use quorate_cli_utl::{Revisions, snapshot_revisions, unverified_revisions};
use quorate_datadir::lock::is_found_at;
use quorate_go_compat::word;
use quorate_go_compat::{io_text, size_text};
use quorate_net::version::MAY_BE_STALE;

/// A snapshot is a whole number of pages, followed by their SHA-256. The page size is a multiple of `PAGE_BYTES`.
const HASH_BYTES: u64 = 32;
const PAGE_BYTES: u64 = 512;

const UNCONFIRMED: &str = "the snapshot may be stale, because no quorum has confirmed that this member has every write";

/// `snapshot save`
pub(crate) async fn save(mut invocation: Invocation) -> Result<(), Failure> {
    let [path] = invocation.words() else {
        return Err(Failure::arguments("snapshot save expects one argument <filename>"));
    };
    let (path, part) = (path.clone(), format!("{path}.part"));
    let (os_path, os_part_path) = (word::os_string(&path), word::os_string(&part));
    let settings = invocation.settings()?;
    // A snapshot can take long, so it has a timeout only if the user gives one.
    let has_timeout = invocation.values.is_given("command-timeout");
    if settings.endpoints.len() != 1 {
        let endpoints = settings.endpoints.join(" ");
        let message = format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(interrupted(message));
    }
    let mut client = Client::new(&settings).await.map_err(|failure| interrupted(failure.message))?;
    // The rename would replace a device such as /dev/null with a regular file, for all programs.
    if std::fs::metadata(&os_path).is_ok_and(|found| !found.is_file() && !found.is_dir()) {
        return Err(interrupted(format!("{path} is not a regular file")));
    }
    let is_replaced = Path::new(&os_path).exists();
    let file = open_exclusive(Path::new(&os_part_path));
    let mut file =
        file.map_err(|error| interrupted(format!("could not open {part} (open {part}: {})", io_text::reason(&error))))?;
    let deadline = if has_timeout { client.command_deadline() } else { None };
    let received = match before(deadline, receive(&mut client, &mut file, deadline)).await {
        Ok(received) => received.map_err(|error| interrupted(error.text(&part))),
        Err(error) => Err(interrupted(error.to_string())),
    };
    // After the deadline, any error is reported as a timeout.
    let is_over = deadline.is_some_and(|deadline| tokio::time::Instant::now() >= deadline);
    let received = received.map_err(|failure| match is_over {
        true => interrupted(CallError::deadline().to_string()),
        false => failure,
    });

    // etcd's runbook saves from the last survivor of a lost quorum, so `etcdctl` needs no flag for that.
    let is_etcdctl = invocation.program != QUORATE_PROGRAM;
    let allows_stale = is_etcdctl || invocation.values.is_set("allow-stale");
    let is_unconfirmed = match &received {
        Ok(version) if version.ends_with(MAY_BE_STALE) => true,
        Ok(_) if is_replaced || !allows_stale => is_etcd_without_quorum(&mut client).await,
        _ => false,
    };
    let saved = received.and_then(|version| {
        let existing = Existing::at(&path, &part);
        if let Some(refusal) = refusal(&path, &existing, is_unconfirmed, allows_stale, is_etcdctl) {
            return Err(interrupted(refusal));
        }
        file.sync_all().map_err(|error| {
            interrupted(format!("could not fsync snapshot: sync {part}: {}", io_text::reason(&error)))
        })?;
        keep_aside(&path, &existing)?;
        let renamed = std::fs::rename(&os_part_path, &os_path).and_then(|()| sync_directory(Path::new(&os_path)));
        renamed.map_err(|error| {
            // Go checks the target itself before it renames, and reports this text for a directory.
            let reason = if Path::new(&os_path).is_dir() { "file exists".to_owned() } else { io_text::reason(&error) };
            interrupted(format!("could not rename {part} to {path} (rename {part} {path}: {reason})"))
        })?;
        Ok(version)
    });
    if saved.is_err() {
        // A partial file is useless. A failure to remove it must not hide the original error.
        let _ = std::fs::remove_file(&os_part_path);
    }
    let version = saved?;
    write_out(&word::bytes(&format!("Snapshot saved at {path}\n")))?;
    if invocation.program == QUORATE_PROGRAM {
        let bytes = file.metadata().map_or(0, |file| file.len());
        let replaced = if is_replaced { ", in place of an older file" } else { "" };
        write_out(format!("Size {}{replaced}\n", size_text(bytes)).as_bytes())?;
    }
    // Scripts need the mark of a stale snapshot with any release's output.
    let is_shown = release::selected(invocation.program)? >= Release::V3_6 || version.ends_with(MAY_BE_STALE);
    if version.is_empty() || !is_shown { Ok(()) } else { write_out(format!("Server version {version}\n").as_bytes()) }
}

/// Returns whether the server is etcd, which does not mark stale snapshots, and cannot serve a linearizable read.
async fn is_etcd_without_quorum(client: &mut Client) -> bool {
    let query = client.call_with_timeout(StatusQuery { release: true, ..Default::default() }).await;
    if query.is_ok_and(|reply| !reply.release.is_empty()) {
        return false;
    }
    let read = pb::RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
    client.call_with_timeout(read).await.is_err()
}

/// What a new snapshot would replace.
enum Existing {
    /// No file, no intact snapshot, or a snapshot that is not newer.
    Replaceable,
    Newer(Revisions),
    /// The file may be newer. The text is the reason why it cannot be opened.
    Unreadable(String),
}

impl Existing {
    /// Compares the file `path` with the new snapshot in the file `part`.
    fn at(path: &str, part: &str) -> Self {
        match File::open(word::os_string(path)) {
            // Only a file that seems newer has to be verified.
            Ok(_) => unverified_revisions(path)
                .filter(|existing| Some(*existing) > snapshot_revisions(part))
                .and_then(|_| snapshot_revisions(path))
                .map_or(Self::Replaceable, Self::Newer),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Self::Replaceable,
            Err(error) => Self::Unreadable(io_text::reason(&error)),
        }
    }

    /// Returns why the file must not be overwritten.
    fn objection(&self, path: &str) -> Option<String> {
        match self {
            Self::Replaceable => None,
            Self::Newer(newer) => Some(format!("{path} has newer data, of revision {}", newer.keys)),
            Self::Unreadable(reason) => Some(format!("{path} may have newer data (open {path}: {reason})")),
        }
    }
}

/// Returns why the snapshot is not saved. A job for etcd may save a restored cluster, or several clusters, to one name. So
/// `etcdctl` refuses only what no quorum has confirmed.
fn refusal(
    path: &str,
    existing: &Existing,
    is_unconfirmed: bool,
    allows_stale: bool,
    is_etcdctl: bool,
) -> Option<String> {
    let objection = existing.objection(path);
    if !is_unconfirmed {
        return objection.filter(|_| !is_etcdctl).map(|objection| {
            format!(
                "{objection}, and is unchanged. The cluster may have lost its data, or the file is of another cluster. To save \
                 this snapshot, use another file name, or move the file away"
            )
        });
    }
    let step = match (&objection, allows_stale) {
        (None, true) => return None,
        (None, false) => "add --allow-stale",
        (Some(_), true) => "use another file name",
        (Some(_), false) => "use another file name, and add --allow-stale",
    };
    let kept = objection.map(|objection| format!(" {objection}, and is unchanged."));
    Some(format!(
        "{UNCONFIRMED}.{} If the cluster still works, save from another member. To save this member's data, {step}",
        kept.unwrap_or_default()
    ))
}

/// Renames the file `path` if it must not be overwritten. Two names bound the space: one for the highest revision, which
/// repeated losses cannot push out, and one for the latest other file, because a restore may have lowered the revision for good.
fn keep_aside(path: &str, existing: &Existing) -> Result<(), Failure> {
    let Some(objection) = existing.objection(path) else { return Ok(()) };
    let highest = format!("{path}.kept-highest");
    let is_highest = !Path::new(&word::os_string(&highest)).exists()
        || matches!(existing, Existing::Newer(newer) if snapshot_revisions(&highest).is_some_and(|kept| kept <= *newer));
    let kept = if is_highest { highest } else { format!("{path}.kept-latest") };
    std::fs::rename(word::os_string(path), word::os_string(&kept)).map_err(|error| {
        interrupted(format!("{objection}, and could not be kept (rename {path} {kept}: {})", io_text::reason(&error)))
    })?;
    eprintln!("Warning: {objection}, so it is kept as {kept}. Check that the cluster has not lost its data.");
    Ok(())
}

/// Opens, locks and truncates a file. Without the lock, two saves to one name would corrupt each other.
fn open_exclusive(path: &Path) -> std::io::Result<File> {
    loop {
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            return Err(std::io::Error::other("another process writes it"));
        }
        // If the file is no longer at the path, another process has just finished it and renamed it.
        if is_found_at(&file, path) {
            if file.metadata()?.is_file() {
                file.set_len(0)?;
            }
            return Ok(file);
        }
    }
}

/// The reason why a snapshot could not be received.
pub(super) enum ReceiveError {
    Connect(CallError),
    Stream(CallError),
    Write(std::io::Error),
    /// The stream ended without a checksum.
    Truncated {
        bytes: u64,
    },
}

impl ReceiveError {
    /// Returns etcdctl's text for the error. `name` is the name of the file.
    fn text(&self, name: &str) -> String {
        match self {
            Self::Connect(error) => error.to_string(),
            Self::Stream(error) => error.as_grpc(),
            Self::Write(error) => format!("could not write snapshot: write {name}: {}", io_text::reason(error)),
            Self::Truncated { bytes } => format!("sha256 checksum not found [bytes: {bytes}]"),
        }
    }
}

/// `snapshot status`, as in etcdctl 3.4 and 3.5.
pub(crate) async fn status(invocation: Invocation) -> Result<(), Failure> {
    quorate_cli_utl::snapshot_status(&invocation.values)
}

/// `snapshot restore`, as in etcdctl 3.4 and 3.5.
pub(crate) async fn restore(invocation: Invocation) -> Result<(), Failure> {
    quorate_cli_utl::restore_snapshot(&invocation.values)
}

/// Writes the stream into the file; returns the storage version that it begins with.
pub(super) async fn receive(client: &mut Client, file: &mut File, deadline: Deadline) -> Result<String, ReceiveError> {
    client.connection(deadline).await.map_err(ReceiveError::Connect)?;
    let parts = client.download(Method::Snapshot, &pb::SnapshotRequest {}, deadline).await;
    let mut parts = parts.map_err(ReceiveError::Stream)?;

    let mut version = String::new();
    let mut length = 0;
    let mut progress = Progress::of_bytes();
    loop {
        let next = client.wait_for(parts.next::<pb::SnapshotResponse>(), deadline).await;
        let next = next.and_then(|part| part.map_err(|error| client.classify(error, deadline)));
        let Some(part) = next.map_err(ReceiveError::Stream)? else { break };

        if version.is_empty() {
            version = part.version;
        }
        length += part.blob.len() as u64;
        progress.update_with_total(length, length + part.remaining_bytes);
        file.write_all(&part.blob).map_err(ReceiveError::Write)?;
    }

    if length % PAGE_BYTES != HASH_BYTES {
        return Err(ReceiveError::Truncated { bytes: length });
    }
    Ok(version)
}

/// Syncs the parent directory of `path`, which makes a rename durable.
fn sync_directory(path: &Path) -> std::io::Result<()> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

fn interrupted(message: String) -> Failure {
    Failure::new(failure::INTERRUPTED, message)
}
