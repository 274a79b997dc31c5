//! An observer's facts about a cluster.
//!
//! Members send each other [`State`] and [`Report`] as JSON, so a new field needs a default.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{BackupSeries, LimitStatus};
use quorate_store::meta::timeline::{CLOCK_LEASE, PAUSE_LEASE, QUEUE_LEASE};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The leases that pause all locks, queues, and queues with long TTLs.
pub const PAUSE_LEASES: [i64; 3] = [PAUSE_LEASE, QUEUE_LEASE, CLOCK_LEASE];

/// The facts about a cluster. A part that the observer could not get is empty.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The members that were checked.
    pub members: Vec<Member>,
    /// The cluster's member list.
    pub listed: Vec<pb::Member>,
    /// The ID by which `--only-cluster` names this cluster.
    pub id: u64,
    pub backup: Option<Backup>,
    pub limits: Vec<LimitStatus>,
    /// The remaining times of [`PAUSE_LEASES`], s.
    pub pauses_s: [i64; 3],
    /// The time of the observation, s since 1970.
    pub now_s: i64,
}

/// The status of the continuous backup.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    pub series: BackupSeries,
    /// Why the newest changes cannot be restored. It is empty if they can.
    pub problem: String,
    pub warnings: Vec<String>,
}

/// A member that was checked.
#[derive(Clone, Debug)]
pub struct Member {
    /// It is 0 if the observer cannot tell which member an endpoint leads to.
    pub id: u64,
    pub name: String,
    /// The observer's word for the member in lists: its endpoint or its name.
    pub label: String,
    pub role: Role,
    pub state: State,
    pub report: Option<Report>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Voter,
    Learner,
    Replica,
}

/// The result of a member's health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It serves linearizable reads and accepts writes.
    Serving,
    /// It says only that it is not impaired, and gives no report.
    Connected,
    /// It was added, and has never started.
    NotStarted,
    Unreachable,
    /// It is connected, but gives no answer in time.
    NotResponding,
    /// It has closed its client ports. The word says why.
    Withdrawn(String),
    /// It answers, but has failed a linearizable read.
    NoRead,
    /// An alarm stops its writes.
    Alarm,
    /// It refuses writes for a reason of its own, which its report names.
    NoWrite,
    /// It belongs to another cluster than most of the others.
    Foreign,
}

/// The result of a client's check of a member's advertised client URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// Its status names a leader, and has no errors.
    Led,
    /// Its status names no leader.
    Leaderless,
    Unreachable,
}

/// A member's report on itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The leader that it knows, or 0.
    pub leader: u64,
    /// The `errors` of its status.
    pub errors: Vec<String>,
    pub used_bytes: i64,
    /// It is 0 if it is unknown, and negative if there is none.
    pub quota_bytes: i64,
    /// Whether the server is etcd.
    pub is_etcd: bool,
    /// The warnings that the member gives about its own configuration.
    pub warnings: Vec<String>,
    /// The settings that all members should have in common, by the names of their flags.
    pub settings: BTreeMap<String, String>,
    pub figures: Figures,
}

/// The metrics that the rules need.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Figures {
    pub(crate) disk_free_bytes: Option<f64>,
    /// When the certificate of each port expires, s since 1970.
    pub(crate) certificate_ends_s: BTreeMap<String, i64>,
    pub(crate) replica_lag_s: Option<f64>,
    pub(crate) has_backup_problem: bool,
    pub(crate) is_dns_zone_full: bool,
    /// The members to which it has lost its connection, or has never had one.
    pub(crate) disconnected: Vec<u64>,
}

impl Figures {
    /// Reads a member's `/metrics` page.
    pub fn read(page: &str) -> Self {
        let mut figures = Self::default();
        for (series, value) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
            let Some(value) = value.parse::<f64>().ok().filter(|value| value.is_finite()) else { continue };
            let name = series.split('{').next().unwrap_or_default();
            let last_label = series.rsplit('"').nth(1).unwrap_or_default();
            match name {
                "quorate_disk_free_bytes" => figures.disk_free_bytes = Some(value),
                "quorate_replica_lag_seconds" => figures.replica_lag_s = Some(value),
                "quorate_backup_problem" => figures.has_backup_problem = value > 0.0,
                "quorate_dns_zone_full" => figures.is_dns_zone_full = value > 0.0,
                "quorate_certificate_not_after_seconds" => {
                    figures.certificate_ends_s.insert(last_label.to_owned(), value as i64);
                }
                "etcd_network_active_peers" if value < 1.0 => {
                    figures.disconnected.extend(u64::from_str_radix(last_label, 16).ok());
                }
                _ => {}
            }
        }
        figures
    }
}

impl Member {
    /// Returns the record of an entry of the member list, with its name as its label.
    pub fn listed(entry: &pb::Member, state: State, report: Option<Report>) -> Self {
        let role = match entry {
            pb::Member { is_replica: true, .. } => Role::Replica,
            pb::Member { is_learner: true, .. } => Role::Learner,
            _ => Role::Voter,
        };
        Self { id: entry.id, name: name_of(entry), label: name_of(entry), role, state, report }
    }

    /// Corrects the result of a check at the peer port, which can work while the client port fails, or the reverse.
    pub fn add_sighting(&mut self, sighting: Sighting) {
        match (&self.state, sighting) {
            (State::Serving | State::Connected, Sighting::Unreachable) => self.state = State::Unreachable,
            (State::Unreachable, Sighting::Led) => self.state = State::Connected,
            (State::Unreachable | State::NotResponding | State::Connected, Sighting::Leaderless) => {
                (self.state, self.report) = (State::NoRead, Some(Report::default()));
            }
            _ => {}
        }
    }
}

fn name_of(entry: &pb::Member) -> String {
    if entry.name.is_empty() { format!("{:x}", entry.id) } else { entry.name.clone() }
}

impl Cluster {
    /// Returns the members that have given a report, each with its report.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (&Member, &Report)> {
        self.members.iter().filter_map(|member| Some((member, member.report.as_ref()?)))
    }

    pub(crate) fn name_of(&self, id: u64) -> String {
        self.listed.iter().find(|entry| entry.id == id).map_or_else(|| format!("{id:x}"), name_of)
    }
}

/// Returns the ID by which `--only-cluster` names a cluster. Only a cluster without a timeline is named by its cluster ID.
pub fn cluster_name(timeline: u64, cluster_id: u64) -> u64 {
    if timeline == 0 { cluster_id } else { timeline }
}

/// Returns a command of `quorate ctl` that refuses other clusters. The user's shell may point at any cluster.
pub(crate) fn bound_command(words: &str, cluster: u64) -> String {
    format!("quorate ctl {words} --only-cluster={cluster:016x}")
}
