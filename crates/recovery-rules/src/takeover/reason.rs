//! Tells the operator what a member waits for in a takeover, and how to go on or back.

use super::{Peer, Takeover, is_voter};
use crate::peer_error::PeerError;
use quorate_proto::quoratepb::takeover_report::State;

const UNCHANGED: &str = "etcd's files are unchanged, so etcd can run here again";
const CLOSED: &str =
    "This directory is closed to etcd. To go back instead, follow \"Return to etcd\" in docs/migration.md";
const NO_SOURCE: &str = "a member runs without data, and none with the data answers. If it has set etcd's files aside, start the \
     member that has imported them. If it was started on an empty directory, stop it";

impl Takeover {
    /// The reason for this member's wait, for the log and `/readyz`.
    pub fn reason(&self) -> String {
        let directory = match self.vote {
            Some(_) => CLOSED.to_owned(),
            None if is_voter(&self.own.members, self.own.log.member_id) => {
                format!("{UNCHANGED}. Meanwhile, etcd's cluster has one vote less")
            }
            None => UNCHANGED.to_owned(),
        };
        let peers: String = self.peers.iter().map(|peer| format!("; {}", self.state_of(peer))).collect();
        format!("{}. {directory}{peers}", self.goal())
    }

    fn goal(&self) -> String {
        if self.running().next().is_some() {
            return NO_SOURCE.to_owned();
        }
        if let Some(bound) = self.bound_to() {
            let name = self.peers.iter().find(|peer| peer.member.id == bound.member_id).map(label);
            let name = name.unwrap_or_else(|| format!("{:x}", bound.member_id));
            return format!("this member has voted for the log of {name}, which must run Quorate and get a majority");
        }

        let (changed, voters) = (self.count_voters(|_| true), self.voters().count());
        let needed = voters / 2 + 1;
        if changed < needed {
            format!(
                "Quorate runs on {changed} of {voters} voters, and takes over with {needed}: change the next member"
            )
        } else {
            format!(
                "Quorate runs on {changed} of {voters} voters, which choose the newest log. They must all reach each other"
            )
        }
    }

    fn state_of(&self, peer: &Peer) -> String {
        let state = match &peer.reply {
            None => "no answer yet".to_owned(),
            Some(Err(PeerError::UnexpectedStatus(status))) if status.starts_with("404") => "it runs etcd".to_owned(),
            Some(Err(error)) => error.to_string(),
            Some(Ok(report)) if !self.is_of_cluster(report) => "it is no other member of this cluster".to_owned(),
            Some(Ok(report)) => match &report.state {
                Some(State::Waiting(state)) if state.vote.is_some() => "it has voted".to_owned(),
                Some(State::Waiting(_)) => "it waits, too".to_owned(),
                Some(State::Running(_)) => "it runs without data".to_owned(),
                None => "it refuses its directory".to_owned(),
            },
        };
        format!("{}: {state}", label(peer))
    }
}

fn label(peer: &Peer) -> String {
    let urls = peer.member.peer_ur_ls.join(",");
    if peer.member.name.is_empty() { urls } else { format!("{}={urls}", peer.member.name) }
}
