//! Tests which series the requests to start and stop a backup lead to.

use super::*;
use quorate_backup::upload::UploadError;
use quorate_proto::quoratepb::{BackupCopy, BackupRetention};
use quorate_store::meta::backup::Boundary;

const LINEAGE: u64 = 2;
const RUNNING: u64 = 3;
const NEW: u64 = 4;
const KEY: u64 = 9;
const KEPT: Option<BackupRetention> = Some(BackupRetention { all_s: 5, hourly_s: 6, daily_s: 7 });

/// An unencrypted backup to `/old`, which member 1 uploads.
fn running() -> BackupState {
    let series = BackupSeries {
        url: "/old".to_owned(),
        series_id: RUNNING,
        lineage: LINEAGE,
        unix_s: 1_000,
        retention: KEPT,
        ..BackupSeries::default()
    };
    let mark = BackupMark {
        member: 1,
        location_hash: 11,
        verified_base: Some(BackupCopy::default()),
        ..BackupMark::default()
    };
    BackupState { series: Some(series), mark: Some(mark), ..BackupState::default() }
}

fn changed(change: impl FnOnce(&mut BackupSeries, &mut BackupMark)) -> BackupState {
    let mut state = running();
    change(state.series.as_mut().unwrap(), state.mark.as_mut().unwrap());
    state
}

fn to(url: &str) -> BackupRequest {
    BackupRequest { url: url.to_owned(), ..BackupRequest::default() }
}

fn start(state: BackupState, request: BackupRequest) -> Start {
    Start::new(state, request, "", NEW, 2_000).unwrap()
}

/// Returns the id and the lineage of the series that follows.
fn ids(state: BackupState, url: &str, key_id: u64) -> (u64, u64) {
    let series = start(state, to(url)).series(key_id, false).unwrap();
    (series.series_id, series.lineage)
}

fn report(name: &str, key_id: u64, problem: &str) -> (String, Option<BackupReport>) {
    (name.to_owned(), Some(BackupReport { key_id, problem: problem.to_owned(), ..BackupReport::default() }))
}

fn silent(name: &str) -> (String, Option<BackupReport>) {
    (name.to_owned(), None)
}

#[test]
fn the_first_series_needs_a_destination_and_gets_the_default_retention() {
    assert!(matches!(Start::new(BackupState::default(), to(""), "", NEW, 2_000), Err(SeriesError::NoDestination)));

    let wanted = BackupSeries {
        url: "/new".to_owned(),
        series_id: NEW,
        lineage: NEW,
        unix_s: 2_000,
        retention: Some(retention::DEFAULT),
        ..BackupSeries::default()
    };
    assert_eq!(start(BackupState::default(), to("/new")).series(0, false).unwrap(), wanted);
}

#[test]
fn only_a_change_of_the_retention_alone_skips_the_preflight_check() {
    let retention = Some(BackupRetention::default());
    let request = BackupRequest { retention, ..to("") };
    let wanted = BackupSeries { retention, ..running().series.unwrap() };
    assert_eq!(start(running(), request.clone()).retention_change(), Some(wanted));

    let stopped = changed(|series, _| series.series_id = 0);
    for (state, request) in [
        (running(), to("")),
        (running(), BackupRequest { retention, ..to("/old") }),
        (running(), BackupRequest { unencrypted: true, ..request.clone() }),
        (stopped, request),
    ] {
        assert_eq!(start(state, request.clone()).retention_change(), None, "{request:?}");
    }
}

#[test]
fn a_series_continues_only_with_the_same_destination_and_key() {
    assert_eq!([ids(running(), "", 0), ids(running(), "/old", 0)], [(RUNNING, LINEAGE); 2]);
    assert_eq!(ids(running(), "/new", 0), (NEW, LINEAGE));
    assert_eq!(ids(running(), "", KEY), (NEW, LINEAGE));
    assert_eq!(ids(changed(|series, _| series.series_id = 0), "", 0), (NEW, LINEAGE));
}

#[test]
fn a_move_keeps_the_retention_and_is_checked_in_the_new_directory() {
    let (staying, moving) = (start(running(), to("")), start(running(), to("/new")));
    let series = moving.series(0, false).unwrap();
    assert_eq!((series.url.as_str(), series.retention), ("/new", KEPT));

    assert_eq!([staying.is_new_destination(), moving.is_new_destination()], [false, true]);
    assert_eq!(staying.preflight_directory(), names::directory(&running().series.unwrap()));
    assert_eq!(moving.preflight_directory(), names::directory(&series));
}

#[test]
fn a_request_counts_as_following_the_flag_unless_one_was_followed() {
    let flag_url =
        |state| Start::new(state, to("/new"), "/flag", NEW, 2_000).unwrap().series(0, false).unwrap().flag_url;
    assert_eq!(flag_url(running()), "/flag");
    assert_eq!(flag_url(changed(|series, _| series.flag_url = "/earlier".to_owned())), "/earlier");
}

#[test]
fn encryption_ends_only_on_request_and_only_without_a_key() {
    let encrypted = changed(|series, _| (series.encrypted, series.key_id) = (true, KEY));
    let series =
        |unencrypted, key_id| start(encrypted.clone(), BackupRequest { unencrypted, ..to("") }).series(key_id, false);
    assert!(matches!(series(false, 0), Err(SeriesError::KeyMissing)));
    assert!(matches!(series(true, KEY), Err(SeriesError::KeyUnwanted)));

    let summary = |series: BackupSeries| (series.series_id, series.encrypted, series.key_id);
    assert_eq!(summary(series(true, 0).unwrap()), (NEW, false, 0));
    assert_eq!(summary(series(false, KEY).unwrap()), (RUNNING, true, KEY));
    assert_eq!(summary(series(false, KEY + 1).unwrap()), (NEW, true, KEY + 1));
}

#[test]
fn a_series_without_a_key_id_continues_only_if_its_uploader_has_proven_the_key() {
    let unnamed = |change: fn(&mut BackupMark)| {
        changed(|series, mark| {
            series.encrypted = true;
            change(mark);
        })
    };
    assert_eq!(ids(unnamed(|_| {}), "", KEY).0, RUNNING);
    assert_eq!(ids(unnamed(|mark| mark.verified_base = None), "", KEY).0, NEW);
    assert_eq!(ids(unnamed(|mark| mark.problem = "another key".to_owned()), "", KEY).0, NEW);
}

#[test]
fn a_cluster_that_may_be_a_clone_begins_a_lineage_of_its_own() {
    let with_problem = |error: UploadError| changed(|_, mark| mark.problem = error.to_string());
    let taken_over = changed(|_, mark| mark.has_foreign_writer = true);
    for state in [taken_over, with_problem(UploadError::Moved), with_problem(UploadError::BackupAhead)] {
        assert_eq!(ids(state, "", 0), (NEW, NEW));
    }
    assert_eq!(ids(with_problem(UploadError::LogGap), "", 0), (RUNNING, LINEAGE));

    let shared = start(running(), to("")).series(0, true).unwrap();
    assert_eq!((shared.series_id, shared.lineage), (NEW, NEW));
}

#[test]
fn only_the_uploaders_new_location_counts_as_a_move() {
    let has_moved = |state, member, location_hash| {
        let report = BackupReport { member, location_hash, ..BackupReport::default() };
        start(state, to("")).has_uploader_moved(&vec![("m".to_owned(), Some(report))])
    };
    assert!(has_moved(running(), 1, 12));
    assert!(!has_moved(running(), 1, 11));
    assert!(!has_moved(running(), 2, 12));
    assert!(!has_moved(changed(|_, mark| mark.location_hash = 0), 1, 12));
}

#[test]
fn only_a_later_series_of_the_same_lineage_overtakes() {
    let is_overtaken_by = |lineage, unix_s| {
        let directory = names::directory(&BackupSeries { series_id: 77, unix_s, ..BackupSeries::default() });
        let manifest = Some(BackupManifest { lineage, ..BackupManifest::default() });
        start(running(), to("")).is_overtaken(&[StoredSeries { directory, manifest, ..StoredSeries::default() }])
    };
    assert!(is_overtaken_by(LINEAGE, 1_001));
    assert!(!is_overtaken_by(LINEAGE, 1_000));
    assert!(!is_overtaken_by(LINEAGE + 1, 1_001));
}

#[test]
fn all_members_that_answer_must_pass_the_check_with_the_same_key() {
    let refusal = |reports| common_key(&reports).unwrap_err().to_string();
    assert_eq!(common_key(&vec![silent("a"), report("b", KEY, ""), report("c", KEY, "")]).unwrap(), KEY);
    assert_eq!(refusal(vec![silent("a")]), "no member could test the destination in time");
    assert_eq!(
        refusal(vec![report("a", KEY, ""), report("b", 0, "")]),
        "the members need the same --quorate-backup-key-file: a has key 0000000000000009, b has no key"
    );
    assert_eq!(
        refusal(vec![report("a", KEY, ""), report("b", 0, "full")]),
        "member b cannot use the destination: full"
    );
    assert!(refusal(vec![report("a", 0, "/b: Read-only file system")]).contains("ProtectSystem=full"));
}

#[test]
fn members_that_did_not_answer_are_named() {
    assert!(unchecked_members(&vec![report("a", 0, "")]).is_none());
    let shortfall = unchecked_members(&vec![silent("a"), report("b", 0, ""), silent("c")]);
    assert!(matches!(shortfall, Some(Shortfall::Unchecked { members }) if members == ["a", "c"]));
}

#[test]
fn the_flag_begins_an_encryption_but_neither_replaces_nor_ends_one() {
    let key_after = |before, reported, own| {
        let series = with_first_key(with_key(BackupSeries::default(), before), &vec![report("a", reported, "")], own);
        (series.encrypted, series.key_id)
    };
    assert_eq!(key_after(0, 0, 0), (false, 0));
    assert_eq!([key_after(0, KEY, 0), key_after(0, 0, KEY)], [(true, KEY); 2]);
    assert_eq!([key_after(KEY, 0, 0), key_after(KEY, KEY + 1, KEY + 1)], [(true, KEY); 2]);
}

#[test]
fn a_stop_waits_for_the_last_changes_until_a_problem_or_the_timeout() {
    let view =
        BackupView { applied: Boundary { index: 20, revision: 8, ..Boundary::default() }, ..BackupView::default() };
    let behind = BackupMark { index: 19, revision: 7, ..running().mark.unwrap() };
    let step = |mark: &BackupMark, is_overdue| stop_step(&view, mark, 20, is_overdue);
    let shortfall = |mark: &BackupMark, is_overdue| match step(mark, is_overdue) {
        StopStep::Stop(Some(shortfall)) => shortfall.to_string(),
        other => panic!("{other:?}"),
    };

    assert!(matches!(step(&behind, false), StopStep::Wait));
    assert!(matches!(step(&BackupMark { index: 20, ..behind.clone() }, false), StopStep::Verify));
    // The last entry has changed no data.
    assert!(matches!(step(&BackupMark { revision: 8, ..behind.clone() }, false), StopStep::Verify));
    assert!(matches!(step(&BackupMark { has_foreign_writer: true, ..behind.clone() }, false), StopStep::Stop(None)));

    assert_eq!(
        shortfall(&behind, true),
        "the backup has stopped, but it lacks the changes after revision 7: the upload took too long"
    );
    assert_eq!(
        shortfall(&BackupMark { index: 20, verified_base: None, problem: "full".to_owned(), ..behind }, false),
        "the backup has stopped, but it lacks a copy of the store: full"
    );
}

#[test]
fn only_a_first_series_without_uploads_may_find_an_empty_directory() {
    let first = BackupSeries { series_id: RUNNING, lineage: RUNNING, ..BackupSeries::default() };
    let fresh = BackupMark { series_id: RUNNING, ..BackupMark::default() };
    assert!(may_find_nothing(&first, &fresh));

    assert!(!may_find_nothing(&first, &BackupMark { revision: 1, ..fresh.clone() }));
    assert!(!may_find_nothing(&first, &BackupMark { series_id: NEW, ..fresh.clone() }));
    assert!(!may_find_nothing(&BackupSeries { lineage: LINEAGE, ..first.clone() }, &fresh));
    assert!(!may_find_nothing(&BackupSeries { ancestors: vec![LINEAGE], ..first }, &fresh));
}

#[test]
fn a_start_expects_the_backup_in_the_last_destination_however_that_is_spelled() {
    for state in [running(), changed(|series, _| series.series_id = 0)] {
        let expects = ["", "/old", "file:///old/", "/new"].map(|url| start(state.clone(), to(url)).expects_backup());
        assert_eq!(expects, [true, true, true, false]);
    }
}

#[test]
fn a_manifest_that_is_lost_or_has_an_unknown_token_may_mean_another_writer() {
    let mark = BackupMark { revision: 2, tokens: vec![7], ..BackupMark::default() };
    let manifests =
        [Some(7), Some(8), None].map(|token| token.map(|token| BackupManifest { token, ..Default::default() }));
    assert_eq!(manifests.map(|manifest| is_sole_writer(&mark, manifest.as_ref())), [true, false, false]);
    assert!(is_sole_writer(&BackupMark::default(), None));
}

#[test]
fn the_key_changes_by_itself_only_to_another_key_and_within_the_lineage() {
    let changes = |state: BackupState, key_id, is_shared| {
        let started = Start::new(state.clone(), to(""), "/flag", NEW, 2_000).unwrap().series(key_id, is_shared);
        key_change(&current(state).0, started.ok()?).map(|series| (series.series_id, series.key_id, series.flag_url))
    };
    let encrypted = changed(|series, _| (series.encrypted, series.key_id) = (true, KEY));
    assert_eq!(changes(running(), KEY, false), Some((NEW, KEY, String::new())));
    assert_eq!(changes(encrypted.clone(), KEY + 1, false), Some((NEW, KEY + 1, String::new())));

    assert_eq!(changes(encrypted.clone(), KEY, false), None);
    assert_eq!(changes(encrypted.clone(), 0, false), None);
    assert_eq!(changes(encrypted, KEY + 1, true), None);
    assert_eq!(changes(changed(|series, _| series.series_id = 0), KEY, false), None);
    assert_eq!(changes(changed(|_, mark| mark.has_foreign_writer = true), KEY, false), None);
}

#[test]
fn a_destination_that_is_called_new_gets_a_new_series_of_the_same_lineage() {
    let again = start(running(), BackupRequest { new_destination: true, retention: KEPT, ..to("") });
    assert!(!again.expects_backup() && again.retention_change().is_none());

    let series = again.series(0, false).unwrap();
    assert_eq!((series.series_id, series.lineage), (NEW, LINEAGE));
}
