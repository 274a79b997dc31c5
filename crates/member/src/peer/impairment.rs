//! The states in which a running member cannot serve, and the question whether its cluster serves without it.
//!
//! A leader's heartbeats do not answer that question, because displaced followers still acknowledge them. So an impaired member
//! asks the voters, each of which names its own impairment in a header of `/version`.

use super::config::PeerConfig;
use super::transport::Transport;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::client::http1::{Fetched, fetch};
use quorate_proto::etcdserverpb::Member;
use std::time::Duration;

pub(super) const IMPAIRMENT_HEADER: &str = "x-quorate-impairment";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a member that takes part in its cluster cannot serve clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// It writes no log, so it does not count toward a quorum either.
    Displaced,
    Quarantined,
    /// It refuses writes, because it cannot write its audit log.
    Unaudited,
}

impl Impairment {
    /// Returns this member's impairment.
    pub fn of(config: &PeerConfig) -> Option<Self> {
        if config.disk.is_displaced() {
            Some(Self::Displaced)
        } else if config.reader.health().is_quarantined() {
            Some(Self::Quarantined)
        } else {
            config.audit.as_ref().is_some_and(|audit| audit.refuses_writes()).then_some(Self::Unaudited)
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Displaced => "displaced",
            Self::Quarantined => "quarantined",
            Self::Unaudited => "audit log fails",
        }
    }

    /// An unknown name counts as the worst impairment.
    pub(super) fn reported_in(response: &Fetched) -> Option<Self> {
        let name = response.headers.get(IMPAIRMENT_HEADER)?;
        Some(
            [Self::Quarantined, Self::Unaudited]
                .into_iter()
                .find(|known| name == known.name())
                .unwrap_or(Self::Displaced),
        )
    }
}

/// Returns whether the voters confirm that the cluster can serve clients, although this member has the impairment `own`.
pub async fn can_others_serve(transport: &Transport, own: Impairment) -> bool {
    let mut voters = transport.config().reader.cluster().members();
    voters.retain(|member| !member.is_learner);

    let ask = async |voter: &Member| match voter.id == transport.config().member_id {
        true => Some(Some(own)),
        false => fetch_version(transport, voter).await.as_ref().map(Impairment::reported_in),
    };
    let mut pending: FuturesUnordered<_> = voters.iter().map(ask).collect();
    let mut answers = Vec::new();
    while let Some(answer) = pending.next().await {
        answers.extend(answer);
        if can_serve(voters.len(), &answers) {
            return true;
        }
    }
    false
}

/// A cluster serves if a quorum of its `voters` writes the log, and one of them has no impairment.
fn can_serve(voters: usize, answers: &[Option<Impairment>]) -> bool {
    let writing = answers.iter().filter(|answer| **answer != Some(Impairment::Displaced));
    writing.count() > voters / 2 && answers.contains(&None)
}

pub(super) async fn fetch_version(transport: &Transport, member: &Member) -> Option<Fetched> {
    // Without a connection, the server at that address may belong to another cluster or timeline.
    transport.active_since(member.id)?;

    for address in member.peer_urls.iter().filter_map(|url| parse_url(url).ok()) {
        let response = fetch(&address, "/version", &transport.config().dialer, ANSWER_TIMEOUT).await;
        if let Some(response) = response.ok().filter(|response| response.status.is_success()) {
            return Some(response);
        }
    }
    transport.fetch_reversed(member.id, "/version", ANSWER_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_needs_a_quorum_of_logs_and_one_sound_store() {
        let (sound, displaced, quarantined) = (None, Some(Impairment::Displaced), Some(Impairment::Quarantined));
        for (voters, answers, expected) in [
            (1, &[quarantined][..], false),
            (2, &[displaced, sound], false),
            (2, &[quarantined, sound], true),
            (3, &[displaced, sound], false),
            (3, &[displaced, sound, sound], true),
            (3, &[displaced, displaced, sound], false),
            (3, &[displaced, quarantined, sound], true),
            (3, &[quarantined, quarantined], false),
            (3, &[Some(Impairment::Unaudited), sound], true),
            (3, &[Some(Impairment::Unaudited); 3], false),
            (5, &[displaced, displaced, sound, sound, sound], true),
        ] {
            assert_eq!(can_serve(voters, answers), expected, "{answers:?} of {voters}");
        }
    }
}
