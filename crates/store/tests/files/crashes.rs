//! A crash during compression, compaction or the saving of the index loses nothing.

use crate::index_file;
use crate::member::{Member, compact, history};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::error::DiskError;
use quorate_testing::{MemoryDisk, SeededRandom};

/// The parts of all background work come in a random order, and the power fails at a random operation of the disk.
#[test]
fn a_crash_during_background_work_loses_nothing() {
    let (mut compressed, mut indexed) = (0, 0);
    for seed in 0..40 {
        let mut random = SeededRandom::new(seed);
        let mut log = history(seed, 500, 2_000);
        [200, 350, 420].into_iter().for_each(|at| log.insert(at, compact(at as i64 - 100)));
        let mut disk = if seed % 4 == 0 { MemoryDisk::nfs() } else { MemoryDisk::seeded(seed) };

        for end in (60..=log.len()).step_by(40).chain([log.len()]) {
            let mut member = Member::open(disk, 16 << 10).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            member.disk.halt_after(random.below(500));
            let _ = work(&mut member, &log[..end], &mut random);

            compressed += member.compressed().len();
            indexed += usize::from(member.disk.contents(index_file::PATH).is_some());
            disk = member.disk.clone();
            drop(member);
            disk.crash(random.next_u64());
        }

        let mut member = Member::open(disk, 16 << 10).unwrap();
        member.follow(&log).unwrap();
        member.assert_same(&Member::with(&log, 1 << 20), &format!("seed {seed}"));
        assert!(!member.disk.paths().iter().any(|path| path.ends_with(".new")), "seed {seed}");
    }
    assert!(compressed > 1_000 && indexed > 200, "{compressed} compressed files, {indexed} index files");
}

fn work(member: &mut Member, log: &[Operation], random: &mut SeededRandom) -> Result<(), DiskError> {
    let (mut checkpoint, mut written, mut compression, mut compressed) = (None, None, None, None);
    for _ in 0..400 {
        let store = &mut member.store;
        match random.below(10) {
            0 if checkpoint.is_none() && written.is_none() => checkpoint = Some(store.begin_checkpoint()?),
            1 => written = written.or(checkpoint.take().map(|checkpoint| checkpoint.write())),
            2 => drop(written.take().map(|written| store.end_checkpoint(written)).transpose()?),
            3 => compression = compression.or(store.begin_compression(None)),
            4 => compressed = compressed.or(compression.take().map(|task| task.run())),
            5 => drop(compressed.take().map(|compressed| store.end_compression(compressed))),
            6 => {
                let end = log.len().min(store.reader().applied_index() as usize + 3);
                member.follow(&log[..end])?;
            }
            _ => drop(store.maintain(20_000)?),
        }
    }
    Ok(())
}
