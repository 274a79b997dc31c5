//! A machine: its configuration, its disk, and the member process that runs on it.

use super::destination::URL;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{BackupSeries, Checkpoint, DataSummary, LogEntry, Succession, Timeline};
use quorate_recovery_rules::compare::sample;
use quorate_recovery_rules::fence_notice::FenceWatcher;
use quorate_recovery_rules::fencing::{Evidence, FencingDecision, LocalState, decide};
use quorate_recovery_rules::start::{Facts, InitialClusterState, LocalData, Settings};
use std::collections::BTreeSet;

/// The id that the first members' configuration gives.
pub(super) const CLUSTER_ID: u64 = 0xc1;

/// A network. Staging has the first site's names, and reaches at most the backup destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Zone {
    First,
    Second,
    Staging,
}

/// A member's data. All entries of its log are committed, and each that has data is a client's write.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) state: Checkpoint,
    pub(super) log: Vec<LogEntry>,
    pub(super) term: u64,
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    /// Whether it has the file that keeps a member fenced.
    pub(super) is_marked: bool,
}

impl Disk {
    pub(super) fn timeline(&self) -> Timeline {
        self.state.timeline.unwrap_or_default()
    }

    pub(super) fn succession(&self) -> Succession {
        self.state.succession.clone().unwrap_or_default()
    }

    pub(super) fn series(&self) -> BackupSeries {
        self.state.backup.as_ref().and_then(|backup| backup.series.clone()).unwrap_or_default()
    }

    pub(super) fn last_term(&self) -> u64 {
        self.log.last().map_or(0, |entry| entry.term)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.state.members.iter().filter(|member| !member.is_learner)
    }

    /// The writes in it, each with the second in which it was acknowledged.
    pub(super) fn writes(&self) -> BTreeSet<(i64, u64)> {
        let decode = |entry: &LogEntry| {
            let (unix_s, id) = entry.data.split_first_chunk()?;
            Some((i64::from_le_bytes(*unix_s), u64::from_le_bytes(*id.first_chunk()?)))
        };
        self.log.iter().filter_map(decode).collect()
    }

    /// Describes it, with samples of the entries at `indexes`.
    pub(super) fn data_summary(&self, indexes: &[u64]) -> DataSummary {
        DataSummary {
            timeline: Some(self.timeline()),
            revision: self.state.revision,
            index: self.log.len() as u64,
            term: self.last_term(),
            current_term: self.term,
            cluster_id: self.cluster_id,
            samples: self.log.iter().filter(|entry| indexes.contains(&entry.index)).map(sample).collect(),
            ..DataSummary::default()
        }
    }
}

pub(super) struct Process {
    pub(super) decision: FencingDecision,
    /// Whether it was a notice that made it wait, and not a peer.
    pub(super) waits_for_notice: bool,
    pub(super) has_leader: bool,
    /// When it last had a leader, s since 1970.
    pub(super) led_s: Option<i64>,
    /// The names of the peers that have accepted it.
    pub(super) met: BTreeSet<String>,
    /// The id of the backup series, and the fence watcher that was made for it.
    pub(super) watcher: Option<(u64, FenceWatcher)>,
    pub(super) poll: Facts,
}

pub(super) struct Machine {
    pub(super) zone: Zone,
    /// Its name, URL and role, as its configuration has them.
    pub(super) member: Member,
    /// Its `--quorate-backup-to`.
    pub(super) flag_url: String,
    pub(super) disk: Option<Disk>,
    /// What its last recovery has put aside.
    pub(super) kept: Option<Disk>,
    /// A snapshot of its disk.
    pub(super) snapshot: Option<Disk>,
    pub(super) process: Option<Process>,
}

/// Returns a member as the configuration names it. The numbers above 3 are replicas.
pub(super) fn configured(number: u64) -> Member {
    let name = format!("m{number}");
    Member {
        id: number,
        peer_urls: vec![format!("http://{name}:2380")],
        name,
        is_replica: number > 3,
        ..Member::default()
    }
}

impl Machine {
    pub(super) fn new(zone: Zone, number: u64, has_backup: bool) -> Self {
        let flag_url = if has_backup { URL.to_owned() } else { String::new() };
        Self { zone, member: configured(number), flag_url, disk: None, kept: None, snapshot: None, process: None }
    }

    pub(super) fn shares_addresses_with(&self, other: &Self) -> bool {
        (self.zone == Zone::Staging) == (other.zone == Zone::Staging)
    }

    pub(super) fn start(&mut self, knows_replicas: bool) {
        let settings = Settings {
            own: self.member.clone(),
            state: InitialClusterState::Auto,
            initial_members: (1..=3).map(configured).collect(),
            cluster_id: CLUSTER_ID,
            ..Settings::default()
        };
        let mut poll = Facts::new(settings, LocalData::Empty, None);
        if knows_replicas && self.zone != Zone::Staging {
            poll.add_peers((4..=5).map(configured));
        }

        let is_marked = self.disk.as_ref().is_some_and(|disk| disk.is_marked);
        let decision = if is_marked { decide(Evidence::Marker, LocalState::default()) } else { FencingDecision::Serve };
        self.process = Some(Process {
            decision,
            waits_for_notice: false,
            has_leader: false,
            led_s: None,
            met: BTreeSet::new(),
            watcher: None,
            poll,
        });
    }

    /// Returns its data, if it runs and may serve.
    pub(super) fn active(&self) -> Option<&Disk> {
        self.disk
            .as_ref()
            .filter(|_| self.process.as_ref().is_some_and(|process| process.decision < FencingDecision::Wait))
    }

    /// Returns its data, if it has a leader.
    pub(super) fn serving(&self) -> Option<&Disk> {
        self.active().filter(|_| self.process.as_ref().is_some_and(|process| process.has_leader))
    }

    pub(super) fn label(&self) -> String {
        format!("{:?}/{}", self.zone, self.member.name)
    }
}
