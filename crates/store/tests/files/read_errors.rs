//! A read that fails proves neither that a file is corrupt nor that it is whole.

use crate::member::{Member, history};
use quorate_store::error::DiskError;
use quorate_store::store::record_repair::DamageReport;

#[test]
fn a_read_that_fails_during_a_start_is_not_taken_for_damage() {
    let mut sound = Member::with(&history(1, 60, 2_000), 16 << 10);
    sound.compress().unwrap();
    assert!(!sound.compressed().is_empty());

    for reads in 0.. {
        let disk = sound.disk.fork();
        disk.halt_after_reads(reads);
        match Member::open(disk, 16 << 10) {
            Ok(_) => return assert!(reads > 20),
            Err(error) => assert!(matches!(error, DiskError::Io { .. }), "after {reads} reads: {error}"),
        }
    }
}

#[test]
fn a_store_is_not_called_whole_while_its_reads_fail() {
    let member = Member::with(&history(1, 60, 2_000), 16 << 10);
    member.disk.halt_after_reads(0);
    assert!(member.keys_at(0).is_err());
    assert!(matches!(member.store.reader().repair().examine(), DamageReport::Damaged(_)));
}
