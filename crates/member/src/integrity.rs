//! Verifies this member's data in the background (the scrub), and reports corrupt records to the apply thread.
//!
//! A record is corrupt if its checksum does not match. This module paces the scrub. The threads that own the store
//! (`threads`) decide what to do about corruption.

use crate::mailbox::Mailbox;
use crate::tasks::ApplyTask;
use crate::tasks::queue::Sender;
use quorate_consensus::api::Input;
use quorate_consensus::wal::Recovered;
use quorate_net::ticker;
use quorate_store::error::Error;
use quorate_store::mvcc::scrub::ScrubProgress;
use quorate_store::reader::StoreReader;
use quorate_store::storage::disk::Disk;
use quorate_store::store::record_repair::DamageReport;
use quorate_telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often [`watch`] checks whether a reader has found a corrupt record.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Unrepaired damage is examined repeatedly, because a compaction may have dropped the records, or more may be corrupt. The
/// pause is `PAUSE_FACTOR` times as long as the examination, within these limits. The scrub pauses by the same factor.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const PAUSE_FACTOR: u32 = 20;
/// The bytes that one step of a scrub reads.
const STEP_BYTES: u64 = 1 << 20;
/// The shortest pause before a pass of the scrub. It also keeps the first pass from competing with startup.
const PASS_PAUSE: Duration = Duration::from_secs(60);

/// Handles the corruption that readers find, for as long as the member runs. Single records are requested from other members,
/// and all other damage is reported to the apply thread. Pauses while the disk is busy, because a repair could overwrite
/// someone else's files.
pub(crate) async fn watch(reader: StoreReader, disk: Arc<dyn Disk>, apply: Sender<ApplyTask>, mailbox: Arc<Mailbox>) {
    let mut is_reported = false;
    let mut next_examination: Option<Instant> = None;
    loop {
        ticker::tick(POLL_INTERVAL).await;
        if disk.is_busy() {
            continue;
        }
        let Some(reason) = reader.repair().damage_reason() else {
            // The store is intact, or has been repaired or replaced.
            (is_reported, next_examination) = (false, None);
            continue;
        };
        if reader.health().is_quarantined() {
            is_reported = is_reported || apply.try_send(ApplyTask::FoundCorruption(reason)).is_ok();
            continue;
        }
        if next_examination.is_some_and(|at| Instant::now() < at) {
            continue;
        }
        let (examining, began) = (reader.clone(), Instant::now());
        let Ok(examined) = tokio::task::spawn_blocking(move || examining.repair().examine()).await else { continue };
        match examined {
            DamageReport::Intact => {
                if next_examination.is_none() {
                    tracing::warn!(
                        reason,
                        "a data file is damaged, but all records in use can be read: they move to a new file; look at \
                         this member's disk"
                    );
                }
                // Retry until the task is queued. The store already counts as intact, so no later poll would send it.
                while apply.try_send(ApplyTask::RecordsRepaired).is_err() {
                    ticker::tick(POLL_INTERVAL).await;
                }
            }
            // A single-node cluster has no member that could supply the records.
            DamageReport::Damaged(_) if reader.cluster().members().len() <= 1 => {
                let _ = apply.try_send(ApplyTask::RecordsLost);
            }
            DamageReport::Damaged(records) => {
                if next_examination.is_none() {
                    tracing::error!(
                        reason,
                        records,
                        "stored records are corrupt: they are not served, and other members are asked for them; look at \
                         this member's disk"
                    );
                }
                mailbox.post(Input::RecordsWanted(reader.repair().wanted()));
            }
            DamageReport::TooMany => drop(apply.try_send(ApplyTask::FoundCorruption(reason))),
        }
        next_examination = Some(Instant::now() + (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Reads all records repeatedly, at no more than `bytes_per_second`. A scrub also repairs, so it pauses while the disk is busy.
pub(crate) async fn scrub(reader: StoreReader, disk: Arc<dyn Disk>, metrics: Arc<Metrics>, bytes_per_second: u64) {
    let mut read_bytes = 0;
    loop {
        tokio::time::sleep(pause_after(std::mem::take(&mut read_bytes), bytes_per_second)).await;
        if reader.health().is_quarantined() {
            continue;
        }
        let started = Instant::now();
        match scrub_once(&reader, &*disk, &metrics, bytes_per_second).await {
            Ok(bytes) => {
                read_bytes = bytes;
                metrics.scrub.passes.increment();
                tracing::debug!(
                    bytes,
                    took = quorate_go_compat::duration_text(started.elapsed()),
                    "all records are whole"
                );
            }
            Err(_) => metrics.scrub.broken.increment(),
        }
    }
}

/// Returns the pause after a pass. It grows with the pass, so that an idle member with a large store is idle, too.
fn pause_after(read_bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_secs(read_bytes / bytes_per_second).saturating_mul(PAUSE_FACTOR).max(PASS_PAUSE)
}

/// Runs one pass of the scrub, and returns the number of bytes read. The reads run in the blocking pool, so that they do not
/// delay the network thread.
async fn scrub_once(
    reader: &StoreReader,
    disk: &dyn Disk,
    metrics: &Metrics,
    bytes_per_second: u64,
) -> Result<u64, Error> {
    let mut scrub = reader.health().scrub();
    let (mut total, mut outcome) = (0, Ok(()));
    loop {
        while disk.is_busy() {
            ticker::tick(POLL_INTERVAL).await;
        }
        let stepped = tokio::task::spawn_blocking(move || (scrub.step(STEP_BYTES), scrub)).await;
        let Ok((step, rest)) = stepped else { return Ok(total) };
        scrub = rest;
        let (bytes, has_ended) = match step {
            Ok(ScrubProgress::Bytes(bytes)) => (bytes, false),
            Ok(ScrubProgress::Ended(bytes)) => (bytes, true),
            // Continue, because damage that stays unrepaired must not hide damage in later files.
            Err(error) => {
                outcome = Err(error);
                continue;
            }
        };
        total += bytes;
        metrics.scrub.bytes.add(bytes);
        if has_ended {
            return outcome.map(|()| total);
        }
        tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64)).await;
    }
}

/// Returns whether this is a single-node cluster that raised CORRUPT before it stopped. It forgot which record is corrupt, and
/// would clear the alarm unless it reads them all.
pub(crate) fn is_single_node_with_corrupt_alarm(reader: &StoreReader) -> bool {
    matches!(&reader.cluster().members()[..], [only] if reader.health().has_corrupt_alarm(only.id))
}

/// Reads every record before clients are served. The store notes corrupt ones for repair.
pub(crate) fn check_at_start(reader: &StoreReader) {
    tracing::info!("starting initial corruption check");
    let mut scrub = reader.health().scrub();
    while !matches!(scrub.step(STEP_BYTES), Ok(ScrubProgress::Ended(_))) {}
    match reader.health().corrupt_reason() {
        None => tracing::info!("initial corruption checking passed; no corruption"),
        Some(_) => tracing::error!("found a corrupt record before anybody was served"),
    }
}

/// In a cluster with a single voter, repairs the corrupt records that were found at startup from the member's own log.
pub(crate) fn repair_from_own_log(reader: &StoreReader, log: &Recovered) {
    if reader.cluster().members().iter().filter(|member| !member.is_learner).count() == 1
        && !reader.health().is_quarantined()
        && let records @ 1.. = reader.repair().repair_from_log(&log.batches())
    {
        let reason = reader.health().corrupt_reason();
        tracing::warn!(
            records,
            reason,
            "repaired corrupt records from the write-ahead log; look at this member's disk"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::Message;
    use quorate_proto::etcdserverpb::PutRequest;
    use quorate_proto::quoratepb::{Command, CommandBatch, command::Operation};
    use quorate_store::storage::revlog::RevLogConfig;
    use quorate_store::store::{Bootstrap, Store, StoreConfig};
    use quorate_testing::MemoryDisk;

    #[tokio::test(start_paused = true)]
    async fn a_scrub_reads_all_records_at_its_rate() {
        let (disk, revlog) = (MemoryDisk::new().handle(), RevLogConfig { segment_bytes: 16 << 20, buffer_bytes: 4096 });
        let mut store = Store::open(disk.clone(), "store", StoreConfig { revlog }, Bootstrap::default()).unwrap();
        for id in 1..=4 {
            let put = PutRequest { key: "k".into(), value: vec![0; 1 << 20].into(), ..PutRequest::default() };
            let commands = vec![Command { id, operation: Some(Operation::Put(put)), ..Command::default() }];
            store.apply_commands(id, 1, CommandBatch { commands }.encode_to_vec().into(), &|_| true).unwrap();
        }

        for (mebibytes_per_second, seconds) in [(1, 4), (4, 1)] {
            let began = tokio::time::Instant::now();
            let read = scrub_once(&store.reader(), &*disk, &Metrics::new(), mebibytes_per_second << 20).await.unwrap();
            assert_eq!((read >> 20, began.elapsed().as_secs()), (4, seconds));
        }
    }

    #[test]
    fn the_scrub_of_a_large_store_rests_most_of_the_time() {
        assert_eq!(pause_after(1 << 20, 8_000_000), PASS_PAUSE);
        assert_eq!(pause_after(2_400_000_000, 8_000_000), Duration::from_secs(6_000));
    }
}
