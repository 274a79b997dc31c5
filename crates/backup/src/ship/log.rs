//! Uploads the log, and joins small objects.

use super::{Failure, Work, hold};
use crate::names::{LogName, Name};
use crate::object::ReadBack;
use crate::piece::put_message;
use crate::storage::Listed;
use bytes::Bytes;
use quorate_proto::quoratepb::backup_piece::Kind;
use quorate_proto::quoratepb::{BackupMark, BackupPiece};
use quorate_store::meta::backup::Boundary;

/// Small objects are joined when there are so many, or as many bytes of them as a turn may move.
const JOINED_MAX: usize = 256;
const HOUR_S: i64 = 3600;

/// The result of one upload.
#[derive(Default)]
pub(super) struct Uploaded {
    /// More entries wait.
    pub(super) is_behind: bool,
    /// Whether the upload skipped entries that this member's log lacks.
    pub(super) follows_gap: bool,
    /// Small objects that a joined one has replaced.
    pub(super) removed: Vec<String>,
}

#[derive(Default)]
pub(super) struct LogUpload {
    /// Small objects that are to be joined.
    recent: Vec<(LogName, Bytes)>,
}

impl LogUpload {
    /// Uploads the entries that follow `done`, and advances `done`. `mark` has the cluster's tokens. With `may_skip`,
    /// entries that this member lacks are left out.
    pub(super) fn next(
        &mut self,
        work: &mut Work<'_>,
        mark: &BackupMark,
        done: &mut BackupMark,
        may_skip: bool,
    ) -> Result<Uploaded, Failure> {
        let applied = work.view.applied;
        let entries = work.log.read(done.index + 1, applied.index, work.pace.bytes() as usize)?;
        let Some(first) = entries.first().map(|entry| entry.index) else { return Ok(Uploaded::default()) };
        let follows_gap = first > done.index + 1;
        if follows_gap && !may_skip {
            hold::confirm(work, mark)?;
            return Err(Failure::Lacking);
        }

        let (mut raw, mut last) = (Vec::new(), first);
        for (entry, index) in entries.iter().zip(first..).take_while(|(entry, index)| entry.index == *index) {
            put_message(&mut raw, entry);
            last = index;
        }

        assert!(first > done.index, "the uploaded index only advances");
        assert!(last <= applied.index, "only applied entries are uploaded");

        let is_all = last == applied.index;
        let (revision, digest) = if is_all { (applied.revision, applied.digest) } else { (0, 0) };
        let (kind, run, cluster_id, unix_s) =
            (Kind::Log as i32, work.series.run, work.member.cluster_id, work.now.unix_s);
        let head =
            BackupPiece { kind, run, first, last, revision, digest, unix_s, cluster_id, ..BackupPiece::default() };
        let piece = work.press.make(head, &raw);

        // No entry is later than the time in the name. A revision there adds that no earlier change is missing, which a member
        // that may lag does not know.
        let name =
            LogName { first, last, revision: if work.now.stale_since_s.is_none() { revision } else { 0 }, unix_s };
        work.pace.count(raw.len() as u64);
        put_while_held(work, mark, name, piece.clone())?;

        // No joined object spans a gap or a step of the clocks, so that both show in the names.
        let is_set_back = unix_s < done.unix_s;
        if follows_gap || is_set_back {
            self.recent.clear();
        }
        if !is_set_back {
            self.recent.push((name, piece));
        }

        done.index = last;
        if is_all {
            let unix_s = work.now.stale_since_s.map_or(unix_s, |since_s| since_s.max(done.unix_s));
            let Boundary { v2_index, auth_revision, others, .. } = applied;
            *done = BackupMark { revision, v2_index, auth_revision, others, digest, unix_s, ..std::mem::take(done) };
        }
        Ok(Uploaded { is_behind: !is_all, follows_gap, removed: self.join(work) })
    }

    /// Makes one object of many, so that a restore has less to fetch. An hour's last restore point stays the end of an object.
    /// Returns the names of those that it removed.
    fn join(&mut self, work: &mut Work<'_>) -> Vec<String> {
        let bytes: usize = self.recent.iter().map(|(_, piece)| piece.len()).sum();
        let hour = |unix_s: i64| unix_s.div_euclid(HOUR_S);
        let is_hour_over = self.recent.first().is_some_and(|(name, _)| hour(name.unix_s) != hour(work.now.unix_s));
        if self.recent.len() < JOINED_MAX && (bytes as u64) < work.pace.bytes() && !is_hour_over {
            return Vec::new();
        }

        let mut small = std::mem::take(&mut self.recent);
        if is_hour_over && let Some(newest) = small.pop() {
            self.recent.push(newest);
        }
        // A joined object ends with a known revision, or it would hide those of its pieces.
        small.truncate(small.iter().rposition(|(name, _)| name.revision != 0).map_or(0, |position| position + 1));
        let [(first, _), .., (last, _)] = &small[..] else { return Vec::new() };

        assert!(
            small.windows(2).all(|pair| pair[0].0.last + 1 == pair[1].0.first),
            "a joined object has every entry that its name claims"
        );
        let joined: Vec<u8> = small.iter().flat_map(|(_, piece)| piece.iter().copied()).collect();
        let name = Name::Log(LogName { first: first.first, ..*last }).path(work.directory);
        let object = Listed { name, bytes: joined.len() as u64, version: String::new() };
        work.pace.count(2 * object.bytes);

        // The small ones go only when the joined one has been read back.
        let put = work.storage.put(&object.name, joined.into());
        if put.and_then(|()| ReadBack::new(object, work.member.key.clone()).finish(work.storage)) != Ok(Ok(())) {
            return Vec::new();
        }
        let names: Vec<String> = small.iter().map(|(name, _)| Name::Log(*name).path(work.directory)).collect();
        // Those that stay do no harm.
        let _ = work.storage.remove(&names);
        names
    }
}

/// Writes an object, and takes it back if another cluster has taken over the series meanwhile.
fn put_while_held(work: &Work<'_>, mark: &BackupMark, name: LogName, piece: Bytes) -> Result<(), Failure> {
    let path = Name::Log(name).path(work.directory);
    hold::confirm(work, mark)?;
    work.storage.put(&path, piece)?;

    let confirmed = hold::confirm(work, mark);
    if matches!(confirmed, Err(Failure::TakenOver)) {
        work.storage.remove(&[path])?;
    }
    confirmed.map(drop)
}
