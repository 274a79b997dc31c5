//! Uploads the log, and merges small objects.

use super::{Context, UploadError, ownership};
use crate::chunk::put_message;
use crate::names::{LogName, ObjectName};
use crate::object::ReadBack;
use crate::storage::ObjectInfo;
use bytes::Bytes;
use quorate_proto::quoratepb::backup_chunk_header::Kind;
use quorate_proto::quoratepb::{BackupChunkHeader, BackupMark};
use quorate_store::meta::backup::Boundary;

/// Small objects are merged when there are this many, or when their size reaches the budget of a tick.
const MERGE_OBJECTS_MIN: usize = 256;
const HOUR_S: i64 = 3600;

/// The result of one upload.
#[derive(Default)]
pub(super) struct Uploaded {
    /// Whether more entries wait for their upload.
    pub(super) is_behind: bool,
    /// Whether the upload skipped entries that this member's log lacks.
    pub(super) follows_gap: bool,
    /// The small objects that a merged one has replaced.
    pub(super) removed: Vec<String>,
}

#[derive(Default)]
pub(super) struct LogUpload {
    /// The small objects that are to be merged.
    recent: Vec<(LogName, Bytes)>,
}

impl LogUpload {
    /// Uploads the entries that follow `progress`, and advances it. `mark` has the cluster's tokens. With `may_skip`, entries
    /// that this member lacks are left out.
    pub(super) fn upload_next(
        &mut self,
        context: &mut Context<'_>,
        mark: &BackupMark,
        progress: &mut BackupMark,
        may_skip: bool,
    ) -> Result<Uploaded, UploadError> {
        let applied = context.view.applied;
        let entries = context.log.read(progress.index + 1, applied.index, context.budget.bytes() as usize)?;
        let Some(first) = entries.first().map(|entry| entry.index) else { return Ok(Uploaded::default()) };
        let follows_gap = first > progress.index + 1;
        if follows_gap && !may_skip {
            ownership::read_own_manifest(context, mark)?;
            return Err(UploadError::LogGap);
        }

        let (mut raw, mut last) = (Vec::new(), first);
        for (entry, index) in entries.iter().zip(first..).take_while(|(entry, index)| entry.index == *index) {
            put_message(&mut raw, entry);
            last = index;
        }

        assert!(first > progress.index, "the uploaded index only advances");
        assert!(last <= applied.index, "only applied entries are uploaded");

        let is_all = last == applied.index;
        let (revision, digest) = if is_all { (applied.revision, applied.digest) } else { (0, 0) };
        let (kind, series_id, cluster_id, unix_s) =
            (Kind::Log as i32, context.series.series_id, context.member.cluster_id, context.input.unix_s);
        let header = BackupChunkHeader {
            kind,
            series_id,
            first,
            last,
            revision,
            digest,
            unix_s,
            cluster_id,
            ..BackupChunkHeader::default()
        };
        let chunk = context.encoder.encode(header, &raw);

        // No entry is later than the time in the name. A revision there adds that no earlier change is missing, which a member
        // that may lag does not know.
        let name =
            LogName { first, last, revision: if context.input.stale_since_s.is_none() { revision } else { 0 }, unix_s };
        context.budget.count(raw.len() as u64);
        put_while_owned(context, mark, name, chunk.clone())?;

        // No merged object spans a gap or a backward step of the clocks, so that both show in the names.
        let is_set_back = unix_s < progress.unix_s;
        if follows_gap || is_set_back {
            self.recent.clear();
        }
        if !is_set_back {
            self.recent.push((name, chunk));
        }

        progress.index = last;
        if is_all {
            let unix_s = context.input.stale_since_s.map_or(unix_s, |since_s| since_s.max(progress.unix_s));
            let Boundary { v2_index, auth_revision, others, .. } = applied;
            *progress =
                BackupMark { revision, v2_index, auth_revision, others, digest, unix_s, ..std::mem::take(progress) };
        }
        Ok(Uploaded { is_behind: !is_all, follows_gap, removed: self.merge(context) })
    }

    /// Merges small objects into one, so that a restore has fewer to fetch. An hour's last restore point stays the end of an
    /// object. Returns the names of the removed objects.
    fn merge(&mut self, context: &mut Context<'_>) -> Vec<String> {
        let bytes: usize = self.recent.iter().map(|(_, chunk)| chunk.len()).sum();
        let hour = |unix_s: i64| unix_s.div_euclid(HOUR_S);
        let is_hour_over = self.recent.first().is_some_and(|(name, _)| hour(name.unix_s) != hour(context.input.unix_s));
        if self.recent.len() < MERGE_OBJECTS_MIN && (bytes as u64) < context.budget.bytes() && !is_hour_over {
            return Vec::new();
        }

        let mut small = std::mem::take(&mut self.recent);
        if is_hour_over && let Some(newest) = small.pop() {
            self.recent.push(newest);
        }
        // A merged object must end with a known revision, or its name would hide the revisions of its chunks.
        small.truncate(small.iter().rposition(|(name, _)| name.revision != 0).map_or(0, |position| position + 1));
        let [(first, _), .., (last, _)] = &small[..] else { return Vec::new() };

        assert!(
            small.windows(2).all(|pair| pair[0].0.last + 1 == pair[1].0.first),
            "a joined object has every entry that its name claims"
        );
        let merged: Vec<u8> = small.iter().flat_map(|(_, chunk)| chunk.iter().copied()).collect();
        let name = ObjectName::Log(LogName { first: first.first, ..*last }).path(context.directory);
        let object = ObjectInfo { name, bytes: merged.len() as u64, version: String::new() };
        context.budget.count(2 * object.bytes);

        // The small objects are removed only after the merged one has been read back.
        let put = context.storage.put(&object.name, merged.into());
        if put.and_then(|()| ReadBack::new(object, context.member.key.clone()).finish(context.storage)) != Ok(Ok(())) {
            return Vec::new();
        }
        let names: Vec<String> = small.iter().map(|(name, _)| ObjectName::Log(*name).path(context.directory)).collect();
        // Objects that cannot be removed do no harm.
        let _ = context.storage.remove(&names);
        names
    }
}

/// Writes an object, and removes it again if another cluster has taken over the series meanwhile.
fn put_while_owned(context: &Context<'_>, mark: &BackupMark, name: LogName, chunk: Bytes) -> Result<(), UploadError> {
    let path = ObjectName::Log(name).path(context.directory);
    ownership::read_own_manifest(context, mark)?;
    context.storage.put(&path, chunk)?;

    let confirmed = ownership::read_own_manifest(context, mark);
    if matches!(confirmed, Err(UploadError::TakenOver)) {
        context.storage.remove(&[path])?;
    }
    confirmed.map(drop)
}
