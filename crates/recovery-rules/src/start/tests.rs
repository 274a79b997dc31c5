//! The members and answers that the tests of all cluster states share.

mod auto;
mod force;
mod manual;

use super::InitialClusterState::{Auto, Existing, New};
use super::*;
use crate::backup_check::BackupObjection;
use crate::peer_error::PeerError;
use quorate_proto::quoratepb::join_reply::State;
use quorate_proto::quoratepb::{JoinReply, RunningCluster};

const CLUSTER: u64 = 7;
const VERSION: MinorVersion = MinorVersion { major: 3, minor: 7 };
const BOOTSTRAPS: Plan = Plan::Bootstrap { data: InitialData::Empty, beside: None, has_new_data: true };

fn member(id: u64) -> Member {
    Member { id, name: format!("m{id}"), peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() }
}

/// The settings of one of three initial members.
fn settings(id: u64, state: InitialClusterState) -> Settings {
    Settings {
        own: Member { id: 0, ..member(id) },
        state,
        force_new_cluster: false,
        initial_members: (1..=3).map(member).collect(),
        cluster_id: CLUSTER,
        learners_max: 1,
        version: Some(VERSION),
    }
}

/// The facts of a member without data, after its listening period.
fn empty(settings: Settings) -> Facts {
    let mut facts = Facts::new(settings, LocalData::Empty, None);
    facts.end_listening();
    facts
}

fn backed_up() -> BackupObjection {
    BackupObjection::HoldsCluster { url: "/backup".to_owned() }
}

fn refused() -> Presence {
    Presence::Absent("connection refused".to_owned())
}

fn hung() -> Presence {
    Presence::Silent("no answer in time".to_owned())
}

/// The pages of a member of the three, none of which has published its client URLs.
fn page(change: impl FnOnce(&mut Cluster)) -> Presence {
    let members = (1..=3).map(member).collect();
    let mut cluster = Cluster { id: CLUSTER, members, versions: vec![VERSION], ..Cluster::default() };
    change(&mut cluster);
    Presence::Running(cluster)
}

fn finding(mut facts: Facts, presences: impl IntoIterator<Item = Presence>) -> Facts {
    presences.into_iter().enumerate().for_each(|(index, presence)| facts.receive_presence(index, presence));
    facts
}

fn running(id: u64, change: impl FnOnce(&mut RunningCluster)) -> Result<JoinReply, PeerError> {
    let mut cluster = RunningCluster {
        cluster_id: CLUSTER,
        member_id: id,
        members: (1..=3).map(member).collect(),
        ..RunningCluster::default()
    };
    change(&mut cluster);
    Ok(JoinReply { name: format!("m{id}"), state: Some(State::Running(cluster)) })
}
