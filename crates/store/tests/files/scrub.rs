//! A scrub restores the headers and footers of files.

use crate::member::{Member, RAISE, noise, put, text};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::storage::disk::Disk;
use quorate_testing::SeededRandom;

#[test]
fn a_scrub_restores_any_file_that_lost_its_header() {
    let mut random = SeededRandom::new(4);
    let value = |number| if number < 40 { text(&mut random, 1_000) } else { noise(&mut random, 1_000) };
    let puts = (0..90).map(value).zip(0..).map(|(value, number)| put(format!("key/{number}"), value, 0));
    let mut sound = Member::with(&[RAISE].into_iter().chain(puts).collect::<Vec<_>>(), 16 << 10);
    sound.compress().unwrap();
    let paths: Vec<String> = sound.disk.paths().into_iter().filter(|path| path.ends_with(".seg")).collect();
    assert!((1..paths.len() - 1).contains(&sound.compressed().len()));

    for path in paths {
        let damaged = sound.copy().unwrap();
        damaged.disk.flip_bit(&path, 2, 0);
        assert!(damaged.scrub() && damaged.disk.contents(&path) == sound.disk.contents(&path), "{path}");
    }
}

#[test]
fn a_scrub_restores_a_footer_that_was_cut_off() {
    let log: Vec<Operation> = (0..300).map(|number| put(format!("key/{number}"), "value", 0)).collect();
    let path = "store/00000001/0000000000000001.seg";
    let member = Member::with(&log, 4 << 10);
    let contents = member.disk.contents(path).unwrap();
    member.disk.open(path).unwrap().set_len(contents.len() as u64 - 20).unwrap();

    assert!(member.scrub() && member.store.reader().repair().damage_reason().is_none());
    assert!(member.disk.contents(path) == Some(contents));
}
