//! A member's work on the data of a recovery: it inspects a backup, and builds the new timeline. Both may take long.

use super::error::StepError;
use quorate_backup::catalog::{StoredSeries, list_all};
use quorate_backup::key::{has_id, id_of};
use quorate_backup::names;
use quorate_backup::restore_plan::{Selector, describe_owner};
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_backup::target::Target;
use quorate_backup_storage::{DestinationClient, Purpose, is_file, open};
use quorate_consensus::wal::LogReader;
use quorate_datadir::build::Built;
use quorate_datadir::from_backup::RestorePoint;
use quorate_datadir::initial_cluster::NewCluster;
use quorate_datadir::reading_disk::ReadingDisk;
use quorate_datadir::recover::{self, Survivor, open_in_use};
use quorate_datadir::restore::{HashCheck, restore};
use quorate_datadir::switch;
use quorate_go_compat::counted;
use quorate_member::peer::Token;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{
    BackupManifest, BackupSeries, DataSummary, Destination, EntrySample, LivenessRequest, RecoveryPlan, RecoverySource,
};
use quorate_recovery_rules::compare::{SAMPLES_MAX, sample};
use quorate_recovery_rules::{liveness, plan, votes};
use quorate_server_config::Config;
use quorate_store::lock_pause::LockTtls;
use quorate_store::meta::admissions::Admissions;
use quorate_store::meta::backup::is_same_destination;
use quorate_store::meta::timeline::{CLOCK_LEASE, NextSeries, PAUSE_LEASE, QUEUE_LEASE, TimelineStart, is_pause_lease};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

/// The log is read in parts of this size.
const READ_BYTES: usize = 4 << 20;

pub(super) fn now_s() -> i64 {
    quorate_go_compat::since_1970_ns(SystemTime::now()) / 1_000_000_000
}

/// The series with which the backup continues in a new timeline.
pub fn next_series(config: &Config, url: Option<String>) -> NextSeries {
    NextSeries { series_id: rand::random::<u64>().max(1), unix_s: now_s(), url, flag_url: config.backup.to.clone() }
}

fn find(config: &Config, source: &RecoverySource, purpose: Purpose) -> Result<RestorePoint, StepError> {
    let target = match (source.revision, source.unix_s) {
        (0, 0) => Target::End,
        (0, unix_s) => Target::Time(unix_s),
        (revision, _) => Target::Revision(revision),
    };
    let selector = Selector { series_prefix: source.series.clone(), ..Selector::new(target, now_s()) };
    Ok(RestorePoint::find(Box::new(open(&source.destination, purpose)?), selector, config.backup.key()?)?)
}

fn is_snapshot_file(source: &RecoverySource) -> Result<bool, StepError> {
    let is_snapshot_file = is_file(&source.destination)?;
    if is_snapshot_file && (source.revision, source.unix_s) != (0, 0) {
        return Err(StepError::TargetOfSnapshotFile);
    }
    Ok(is_snapshot_file)
}

/// Describes a source, with samples of the entries at `indexes`. For the member's current data, which has applied
/// `applied_index`, it returns only the samples. Returns `None` if kept data is requested and there is none.
pub(super) fn inspect(
    config: &Config,
    source: &RecoverySource,
    indexes: &[u64],
    applied_index: u64,
) -> Result<Option<DataSummary>, StepError> {
    let indexes = &indexes[..indexes.len().min(SAMPLES_MAX)];
    if source.is_set_aside {
        Ok(open_kept(config)?.map(|kept| kept.data_summary()))
    } else if source.destination.is_empty() {
        Ok(Some(DataSummary { samples: own_samples(config, indexes, applied_index), ..DataSummary::default() }))
    } else {
        inspect_backup(config, source, indexes).map(Some)
    }
}

/// Opens the data that the last recovery has put aside, if there is any.
fn open_kept(config: &Config) -> Result<Option<Survivor>, StepError> {
    let Some(kept) = switch::kept(&config.directories).map_err(StepError::data_directory)? else { return Ok(None) };

    // The store alone may be much older than the log.
    if !kept.has_log() {
        return Err(StepError::KeptLogMissing(kept.data));
    }
    let survivor = recover::open_stopped(&kept).map_err(StepError::data_directory)?;
    if !survivor.has_whole_log() {
        return Err(StepError::KeptLogDamaged(kept.data));
    }
    Ok(Some(survivor))
}

/// Returns samples of those entries from which this member's log leads to its present data.
fn own_samples(config: &Config, indexes: &[u64], applied_index: u64) -> Vec<EntrySample> {
    let (root, name) = config.directories.wal_parts();
    let mut log = LogReader::new(Arc::new(ReadingDisk::new(root)), &name);

    let (mut samples, mut next) = (Vec::new(), indexes.iter().copied().min().unwrap_or(u64::MAX));
    while next <= applied_index {
        let entries = log.read(next, applied_index, READ_BYTES).unwrap_or_default();
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Vec::new() };

        // A gap is a snapshot, which has replaced whatever the earlier entries made.
        if first.index != next {
            samples.clear();
        }
        samples.extend(entries.iter().filter(|entry| indexes.contains(&entry.index)).map(sample));
        next = last.index + 1;
    }
    samples
}

/// Returns whether a backup series belongs to the cluster of a configuration. The cluster id follows from the first members, which
/// the configuration no longer names once others were added.
fn is_own(config: &Config, manifest: &BackupManifest) -> bool {
    manifest.cluster_id == config.cluster.initial_members().1
        || manifest.cluster_token_hash == Token::new(&config.cluster.initial_cluster_token).hash()
}

/// Reads the signs of life in the backup destinations, and leaves the claims.
pub(super) fn probe_destinations(config: &Config, probe_request: &LivenessRequest) -> Vec<Destination> {
    let is_own = |manifest: &BackupManifest| is_own(config, manifest);
    probe_request
        .urls
        .iter()
        .map(|url| {
            liveness::probe_destination(
                &DestinationClient::existing(url, Purpose::Inspect),
                url,
                probe_request,
                &is_own,
            )
        })
        .collect()
}

/// Describes the newest end of the backup that holds the wanted restore point. Of a file it only checks that it can be opened.
fn inspect_backup(config: &Config, source: &RecoverySource, indexes: &[u64]) -> Result<DataSummary, StepError> {
    if is_snapshot_file(source)? {
        std::fs::File::open(&source.destination).map_err(StepError::SnapshotFileUnreadable)?;
        return Ok(DataSummary::default());
    }

    let found = find(config, source, Purpose::Inspect)?;
    let (manifest, own_key) = (found.plan.series.manifest.as_ref(), id_of(found.key.as_ref()));
    if let Some(needed) = manifest.map(|manifest| manifest.key_id).filter(|&needed| !has_id(found.key.as_ref(), needed))
    {
        return Err(StepError::OtherKey { needed, own: own_key });
    }

    let (index, term, revision) = found.source().end()?;
    let mut samples = Vec::new();
    for &wanted in indexes.iter().filter(|wanted| **wanted < index).chain([&index]) {
        samples.extend(found.source().entry(wanted)?.as_ref().map(sample));
    }

    let ranges = found.all_series.iter().flat_map(|series| series.restorable_ranges());
    let origin =
        format!("It is the backup series {}, of {}.", found.plan.series.directory, describe_owner(&found.plan.series));
    let ended = manifest.filter(|manifest| manifest.has_ended);
    let ended =
        ended.map(|_| "It was stopped or moved then. If it continued at another destination, name that with --from.");
    // The backup series of its own ancestors are no surprise.
    let others =
        found.plan.other_cluster_note.clone().filter(|_| manifest.is_none_or(|manifest| manifest.ancestors.is_empty()));
    Ok(DataSummary {
        timeline: manifest.and_then(|manifest| manifest.timeline),
        revision,
        index,
        term,
        unix_s: found.plan.range.until_s,
        is_doubtful: ended.is_some(),
        cluster_id: manifest.map_or(0, |manifest| manifest.cluster_id),
        samples,
        highest_revision: ranges.map(|range| range.revision).max().unwrap_or(0),
        notes: [Some(origin), others, ended.map(str::to_owned)].into_iter().flatten().collect(),
        ..DataSummary::default()
    })
}

/// Builds the new timeline beside the member's data. Returns sentences on the result. `present` has the TTLs of the locks in the
/// member's present data.
pub(super) fn prepare(
    config: &Config,
    plan: &RecoveryPlan,
    present: LockTtls,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<String>, StepError> {
    let (directories, mut notes) = (config.directories.clone(), Vec::new());
    switch::discard(&directories).map_err(StepError::data_directory)?;
    let prepared = switch::prepared(&directories);
    let known = known_series(config, plan, &mut notes);
    let timeline_start = |url| {
        let mut start = plan::timeline_start(plan, &known, next_series(config, url));
        start.loss.iter_mut().for_each(|loss| loss.wait_for(present));
        start
    };

    let copy = |survivor: Survivor, progress: &mut dyn FnMut(u64)| {
        let cluster = new_cluster(config, plan, survivor.cluster_id());
        survivor.copy(&prepared, &cluster, timeline_start(None), progress).map_err(StepError::data_directory)
    };

    let built = match &plan.source {
        None => copy(open_in_use(&directories).map_err(StepError::data_directory)?, progress)?,
        Some(source) if source.is_set_aside => copy(open_kept(config)?.ok_or(StepError::NoKeptData)?, progress)?,
        Some(source) if is_snapshot_file(source)? => restore(
            Path::new(&source.destination),
            &prepared,
            &new_cluster(config, plan, cluster_of_file(config, plan, &known)),
            HashCheck::Required,
            TimelineStart {
                retention: known.iter().rev().find_map(|series| series.manifest.as_ref()?.retention),
                ..timeline_start(None)
            },
            progress,
        )
        .map_err(StepError::data_directory)?,
        Some(source) => {
            let mut found = find(config, source, Purpose::Read)?;
            let cluster = new_cluster(
                config,
                plan,
                found.plan.series.manifest.as_ref().map_or(0, |manifest| manifest.cluster_id),
            );
            let warn = &mut |note| notes.push(note);
            let (built, outcome) = found.build(
                &prepared,
                &cluster,
                timeline_start(Some(source.destination.clone())),
                warn,
                &mut |bytes, _| progress(bytes),
            )?;
            notes.extend(outcome.warning());
            built
        }
    };
    let removed = Admissions::load(&built.checkpoint.admissions).removed();
    let (left_out, staying): (Vec<_>, Vec<_>) = plan.invited.iter().partition(|member| removed.contains(&member.name));
    if plan.source.is_some()
        && removed.contains(&config.cluster.name)
        && staying.iter().any(|member| !member.is_replica)
    {
        switch::discard(&directories).map_err(StepError::data_directory)?;
        return Err(StepError::Removed(config.cluster.name.clone()));
    }
    notes
        .extend(left_out.iter().map(|member| format!("Left out: {}, which was removed from the cluster", member.name)));
    notes.extend(result_lines(config, &built));
    Ok(notes)
}

/// Returns the id of the cluster that a snapshot file is restored into, or 0 if neither a member nor the backup tells it.
fn cluster_of_file(config: &Config, plan: &RecoveryPlan, known: &[StoredSeries]) -> u64 {
    // Unrelated clusters share the default token.
    let manifests = known.iter().filter_map(|series| series.manifest.as_ref());
    let backed_up =
        manifests.filter(|manifest| manifest.cluster_token_hash != 0).rfind(|manifest| is_own(config, manifest));
    if plan.cluster_id == 0 { backed_up.map_or(0, |manifest| manifest.cluster_id) } else { plan.cluster_id }
}

/// Returns the backup series at the destination of the flags and at that of the source. The oldest series of each destination
/// comes first. The recovery does not need them, so a destination that cannot be read only adds a line to `notes`.
fn known_series(config: &Config, plan: &RecoveryPlan, notes: &mut Vec<String>) -> Vec<StoredSeries> {
    let mut destinations = vec![config.backup.to.as_str()];
    destinations.extend(plan.source.iter().map(|source| source.destination.as_str()));
    destinations.retain(|destination| !destination.is_empty());
    destinations.dedup();

    let list = |url| if is_file(url)? { Ok(Vec::new()) } else { list_all(&open(url, Purpose::Inspect)?) };
    let mut known = Vec::new();
    for url in destinations {
        match list(url) {
            Ok(all_series) => known.extend(all_series),
            Err(error) => notes.push(format!("Not read: the backup in {url}: {error}")),
        }
    }
    known
}

/// The cluster with this member as its only voter, and a placeholder for each other member. All have new ids, since the old ids
/// may have voted. A `cluster_id` of 0 is not known.
fn new_cluster(config: &Config, plan: &RecoveryPlan, cluster_id: u64) -> NewCluster {
    let (member_id, peer_urls) = (rand::random::<u64>().max(1), config.cluster.initial_advertise_peer_urls.clone());
    let member = Member { id: member_id, name: config.cluster.name.clone(), peer_urls, ..Member::default() };
    // The build needs the names to leave out removed members.
    let named = |invited: &Member| Member { name: invited.name.clone(), ..placeholder(invited) };
    let mut members: Vec<Member> = plan.invited.iter().map(named).chain([member]).collect();
    members.sort_by_key(|member| member.id);
    let cluster_id = match cluster_id {
        _ if plan.is_drill && plan.drill_cluster_id != 0 => plan.drill_cluster_id,
        _ if plan.is_drill => rand::random::<u64>().max(1),
        0 => config.cluster.initial_members().1,
        known => known,
    };
    NewCluster { members, member_id, cluster_id, promotes_learners: true }
}

/// Returns the learner that reserves a membership for an invited member, under a new id.
pub(super) fn placeholder(invited: &Member) -> Member {
    votes::placeholder(invited, rand::random::<u64>().max(1))
}

/// Checks that the members will find the directory in which `series` continues the backup. It may be empty only if the member's
/// flag names another one than the old cluster's did.
fn reach_destination(config: &Config, series: &BackupSeries) -> Result<(), StorageError> {
    let is_new = series.url == config.backup.to
        && !series.flag_url.is_empty()
        && !is_same_destination(&series.flag_url, &series.url);
    let directory = names::directory(series);
    if is_new {
        return DestinationClient::new(&series.url, Purpose::Inspect).create_series(&directory);
    }

    // Only a directory can be a bare mount point, and the probe has reported on any other destination.
    let storage = DestinationClient::existing(&series.url, Purpose::Inspect);
    if storage.may_be_unmounted() { storage.list(&directory).map(drop) } else { Ok(()) }
}

fn result_lines(config: &Config, built: &Built) -> Vec<String> {
    let checkpoint = &built.checkpoint;
    let leases = checkpoint.leases.iter().filter(|lease| !is_pause_lease(lease.id)).count() as u64;
    let mut lines = vec![format!(
        "Prepared on {}: the data of revision {} with {}, as revision {}",
        config.cluster.name,
        built.latest_revision,
        counted(leases, "lease"),
        checkpoint.revision
    )];

    let ttl_of = |id| checkpoint.leases.iter().find(|lease| lease.id == id).map(|lease| lease.ttl_s);
    if let Some(lock_pause_s) = ttl_of(PAUSE_LEASE) {
        lines.push(format!(
            "Locks: for the first {lock_pause_s} s no new lock is granted, so that holders of lost locks notice first"
        ));
    }
    if let Some(queue_pause_s) = ttl_of(QUEUE_LEASE) {
        lines.push(format!(
            "Locks: those of etcd's recipes wait for {queue_pause_s} s, the TTL of the longest one. Other keys do not wait for it"
        ));
    }
    if ttl_of(CLOCK_LEASE).is_some() {
        lines.push("Locks: a client with a long TTL waits until that has passed since the loss. --lock-pause sets one pause for all".to_owned());
    }
    let series = checkpoint.backup.as_ref().and_then(|backup| backup.series.as_ref());
    lines.push(match series {
        Some(series) if series.series_id != 0 => match reach_destination(config, series) {
            Err(StorageError::NoBackup { path }) => format!(
                "Backup: waits, because {path} holds no backup. Mount its file system, or run `quorate ctl backup start \
                 --new-destination` afterwards"
            ),
            Err(error) => format!("Backup: waits for {}: {error}", series.url),
            Ok(()) => format!("Backup: goes on in {}, with its retention", series.url),
        },
        _ if !config.backup.to.is_empty()
            && series.is_none_or(|series| series.url.is_empty() && series.flag_url.is_empty()) =>
        {
            format!("Backup: begins in {}", config.backup.to)
        }
        _ => "Backup: none runs; `quorate ctl backup start` begins one".to_owned(),
    });
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TempDirectory, config};

    fn source_at(path: &Path) -> RecoverySource {
        RecoverySource { destination: path.to_str().unwrap().to_owned(), ..RecoverySource::default() }
    }

    #[test]
    fn a_snapshot_file_has_one_restore_point_and_an_empty_backup_none() {
        let directory = TempDirectory::new("sources");
        let (file, backup) = (directory.0.join("snapshot.db"), directory.0.join("backup"));
        std::fs::write(&file, "").unwrap();
        std::fs::create_dir(&backup).unwrap();
        let inspected = |source| inspect(&directory.config(""), &source, &[], 0);

        assert_eq!(inspected(source_at(&file)).unwrap(), Some(DataSummary::default()));
        assert!(matches!(
            inspected(RecoverySource { revision: 5, ..source_at(&file) }),
            Err(StepError::TargetOfSnapshotFile)
        ));
        assert!(inspected(source_at(&backup)).unwrap_err().to_string().contains("holds no backup"));
    }

    #[test]
    fn kept_data_is_not_offered_without_its_log() {
        let directory = TempDirectory::new("kept");
        let (config, source) =
            (directory.config(""), RecoverySource { is_set_aside: true, ..RecoverySource::default() });
        assert_eq!(inspect(&config, &source, &[], 0).unwrap(), None);

        let kept = config.directories.data.join("before-recovery-1");
        std::fs::create_dir_all(kept.join("member/store/1")).unwrap();
        assert!(matches!(inspect(&config, &source, &[], 0), Err(StepError::KeptLogMissing(path)) if path == kept));
    }

    #[test]
    fn the_building_member_is_the_only_voter_and_no_old_member_id_returns() {
        let invited = |id, is_replica| Member { id, is_replica, ..Member::default() };
        let plan = RecoveryPlan { invited: vec![invited(1, false), invited(2, true)], ..RecoveryPlan::default() };
        let cluster = new_cluster(&config("--name=m1"), &plan, 7);

        let (learners, voters): (Vec<&Member>, Vec<&Member>) =
            cluster.members.iter().partition(|member| member.is_learner);
        assert!(matches!(voters[..], [voter] if voter.id == cluster.member_id && voter.name == "m1"));
        assert_eq!((learners.len(), learners.iter().filter(|learner| learner.is_replica).count()), (2, 1));
        assert!(cluster.members.iter().all(|member| member.id > 2));
    }

    #[test]
    fn only_a_drill_changes_the_cluster_id() {
        let config = config("");
        let cluster_id = |is_drill, known| {
            new_cluster(&config, &RecoveryPlan { is_drill, ..RecoveryPlan::default() }, known).cluster_id
        };
        assert_eq!([cluster_id(false, 7), cluster_id(false, 0)], [7, config.cluster.initial_members().1]);
        assert_ne!(cluster_id(true, 7), 7);
    }

    #[test]
    fn a_snapshot_file_gets_the_members_cluster_id_or_that_of_the_newest_backup_with_the_token() {
        let series = |cluster_id, cluster_token_hash| {
            let manifest = Some(BackupManifest { cluster_id, cluster_token_hash, ..BackupManifest::default() });
            StoredSeries { manifest, ..StoredSeries::default() }
        };
        let own = Token::new("secret").hash();
        let known = [series(1, own), series(2, own), series(3, Token::new("other").hash()), series(4, 0)];
        let id = |flags, cluster_id| {
            cluster_of_file(&config(flags), &RecoveryPlan { cluster_id, ..RecoveryPlan::default() }, &known)
        };

        assert_eq!(id("--initial-cluster-token=secret", 9), 9);
        assert_eq!(id("--initial-cluster-token=secret", 0), 2);
        assert_eq!(id("", 0), 0, "the default token identifies no cluster");
    }
}
