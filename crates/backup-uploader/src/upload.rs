//! The upload thread. It uploads while this member is the uploader, and otherwise monitors the member that is.

use super::Backup;
use super::copy::Chores;
use parking_lot::{Condvar, Mutex};
use quorate_backup::ship::{End, Now, Shipper, Turn};
use quorate_backup_storage::{Objects, Purpose};
use quorate_consensus::wal::LogReader;
use quorate_datadir::reading_disk::ReadingDisk;
use quorate_proto::quoratepb::{BackupMark, BackupSeries};
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// Between two turns.
const TURN_INTERVAL: Duration = Duration::from_millis(250);

/// Tells the thread that the member stops.
#[derive(Default)]
pub(super) struct Bell {
    end: Mutex<Option<End>>,
    rung: Condvar,
}

impl Bell {
    pub(super) fn ring(&self, end: End) {
        self.end.lock().get_or_insert(end);
        self.rung.notify_all();
    }

    /// Waits for at most `pause`. Returns why the member stops, if it does.
    fn wait(&self, pause: Duration) -> Option<End> {
        let mut end = self.end.lock();
        self.rung.wait_while_for(&mut end, |end| end.is_none(), pause);
        *end
    }
}

/// Uploads one backup series after another until there is none, or the member stops.
pub(super) fn run(backup: &Arc<Backup>, runtime: &Handle) {
    while let Some(series) = backup.handle.reader().backup().running().map(|(series, _)| series.clone()) {
        let end = carry_out(backup, runtime, series);
        backup.note_trouble(None);
        if end != End::Series {
            return;
        }
    }
}

fn carry_out(backup: &Arc<Backup>, runtime: &Handle, series: BackupSeries) -> End {
    let (begun, url, reader) = (Instant::now(), series.url.clone(), backup.handle.reader());
    let (root, name) = backup.directories.wal_parts();
    let log = LogReader::new(Arc::new(ReadingDisk::new(root)), &name);
    let mut shipper = Shipper::new(backup.member.clone(), series, log, rand::make_rng::<StdRng>());
    let storage = Objects::new(&url, Purpose::Upload);
    let (mut chores, mut told, mut pause) = (Chores::default(), None, Duration::ZERO);
    let (mut lookout, mut has_had_leader) = (backup.lookout_at(&url), false);

    loop {
        let stopping = backup.bell.wait(std::mem::replace(&mut pause, TURN_INTERVAL));
        if stopping.is_none() && told.as_ref().is_some_and(|mark: &BackupMark| mark.member == backup.member.id) {
            runtime.block_on(backup.confirm());
        }
        let view = reader.backup();
        let mark = view.state.mark.clone().unwrap_or_default();
        let now = surroundings(backup, &mark, begun);
        let end = stopping.or((!shipper.is_wanted(&view)).then_some(End::Series));

        // This comes before any upload, which would make a replaced timeline look alive.
        if end.is_none() && !backup.look_out(&mut lookout, now.ms, &storage) {
            return End::Superseded;
        }

        // Another member takes over: nothing of this store may be called the cluster's.
        match (end, reader.health().is_quarantined()) {
            (Some(end), true) | (Some(end @ End::Superseded), _) => return end,
            (None, true) => continue,
            (Some(end), false) => {
                let reason = if shipper.is_wanted(&view) { end } else { End::Series };
                if let Err(error) = shipper.finish(reason, now, &view, &storage) {
                    tracing::warn!(error, "cannot upload the last changes to the backup");
                }
                return end;
            }
            (None, false) => {}
        }

        // Nothing can be uploaded before there is a leader, and a cloned disk must leave its original's destination alone.
        has_had_leader |= backup.handle.status().leader != 0;
        if !has_had_leader {
            continue;
        }

        log_change(backup.member.id, told.as_ref(), &mark);
        told = Some(mark);
        let Turn { proposal, is_behind } = shipper.turn(now, &view, &storage);
        if let Some(operation) = proposal {
            // One that gets lost is followed by another.
            let handle = backup.handle.clone();
            runtime.spawn(async move { handle.propose(None, operation).await });
        }
        chores.tend(backup, runtime, &mut shipper, now);
        if is_behind {
            pause = Duration::ZERO;
        }
    }
}

fn surroundings(backup: &Backup, mark: &BackupMark, begun: Instant) -> Now {
    let (own_id, leader, members) =
        (backup.member.id, backup.handle.status().leader, backup.handle.reader().cluster().members());
    let (replicas, members): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| member.is_replica);
    let place = |id: u64| (id == leader, id);
    let is_there = members.iter().any(|member| member.id == mark.member);
    Now {
        ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
        unix_s: backup.handle.unix_s(),
        stale_since_s: backup.stale_since_s(),
        rank: members.iter().filter(|member| place(member.id) < place(own_id)).count() as u64,
        is_alone: members.len() == 1,
        is_replica: replicas.iter().any(|replica| replica.id == own_id),
        is_uploader_gone: mark.member != own_id && (!is_there || backup.peers.active_since(mark.member).is_none()),
    }
}

/// Logs how a mark differs from the one before.
fn log_change(own_id: u64, before: Option<&BackupMark>, mark: &BackupMark) {
    let member = format!("{:x}", mark.member);
    if before.is_none_or(|before| before.member != mark.member) && mark.member == own_id {
        tracing::info!(index = mark.index, "this member uploads the backup from here on");
    }
    if before.is_none_or(|before| !before.is_taken_over) && mark.is_taken_over {
        tracing::error!(
            "another cluster writes to the backup, so this one uploads nothing; see `quorate ctl backup status`"
        );
    }
    if before.is_some_and(|before| before.lost_unix_s != mark.lost_unix_s) {
        tracing::warn!("parts of the backup are missing or damaged; `quorate backup list` shows what can be restored");
    }
    match (before.is_none_or(|before| before.problem.is_empty()), mark.problem.is_empty()) {
        (true, false) => tracing::warn!(
            member,
            error = mark.problem.as_str(),
            "cannot upload the backup; trying again, and keeping the log until then"
        ),
        (false, true) => tracing::info!(member, index = mark.index, "the backup is uploaded again"),
        _ => {}
    }
}
