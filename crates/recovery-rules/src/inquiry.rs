//! Asks through the backup destination whether the cluster that a recovery would replace still serves.
//!
//! A member calls [`visit`] once to leave a claim, and then again until the wait is over. The command compares the visits with
//! [`Inquest::judge`]. A cluster shows life if it answers the claim, uploads an entry that no surviving member has, or commits a
//! new token. The last is how members of release 0.3 and 0.4 answer the knock that comes with the claim.

use crate::notice::{self, ANSWER_WAIT_MS, LOOK_INTERVAL_MS};
use crate::refusal::Refusal;
use crate::request::Request;
use crate::standing::Certainty;
use crate::survey::{Seen, fence_id};
use quorate_backup::catalog::{Run, survey};
use quorate_backup::ship::{knock, listing_interval_ms};
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::{BackupManifest, Destination, Inquiry, LifeSign, Notice};
use std::collections::{BTreeMap, BTreeSet};

/// A recovered cluster remembers so many notices.
const NOTICES_MAX: usize = 32;

/// Returns these timelines, and all others of a destination that recoveries connect with them: parents, children and their kin.
pub fn family(runs: &[Run], ids: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
    let timelines = runs.iter().filter_map(|run| run.manifest.as_ref()?.timeline);
    let links: Vec<[u64; 2]> = timelines
        .filter(|timeline| timeline.is_recovery)
        .map(|timeline| [timeline.id, timeline.parent])
        .filter(|link| !link.contains(&0))
        .collect();

    let mut family: BTreeSet<u64> = ids.into_iter().filter(|&id| id != 0).collect();
    while let Some(link) = links.iter().find(|[child, parent]| family.contains(child) != family.contains(parent)) {
        family.extend(link);
    }
    family
}

/// Reads the signs of life in a destination, and then leaves the claims if the inquiry has any. `is_own` tells the series of
/// the member's configuration. It selects the timelines if the inquiry names none, as for a snapshot file.
pub fn visit(
    storage: &dyn ObjectStorage,
    url: &str,
    inquiry: &Inquiry,
    is_own: &dyn Fn(&BackupManifest) -> bool,
) -> Destination {
    let mut destination = Destination { url: url.to_owned(), ..Destination::default() };
    match read_signs(storage, inquiry, is_own) {
        Ok(signs) => destination.signs = signs,
        Err(failure) => destination.read_failure = failure.to_string(),
    }

    let ask = |sign: &LifeSign| {
        notice::claim(storage, sign.timeline, inquiry.claim)?;
        knock(storage, &sign.series, inquiry.claim as u8)
    };
    let mut asked = destination.signs.iter().filter(|sign| inquiry.claim != 0 && listens(sign));
    destination.write_failure = asked.try_for_each(ask).err().map(|failure| failure.to_string()).unwrap_or_default();
    destination
}

fn read_signs(
    storage: &dyn ObjectStorage,
    inquiry: &Inquiry,
    is_own: &dyn Fn(&BackupManifest) -> bool,
) -> Result<Vec<LifeSign>, StorageError> {
    let runs = survey(storage)?;
    let family = family(&runs, inquiry.timelines.iter().copied());

    // A timeline's later series takes the place of its earlier ones.
    let mut signs = BTreeMap::new();
    for (run, manifest) in runs.iter().filter_map(|run| Some((run, run.manifest.as_ref()?))) {
        let timeline = manifest.timeline.map_or(0, |timeline| timeline.id);
        if family.contains(&timeline) || family.is_empty() && is_own(manifest) {
            let knock_wait_ms = listing_interval_ms(run.objects.len()) + LOOK_INTERVAL_MS;
            let sign = LifeSign {
                timeline,
                cluster_id: manifest.cluster_id,
                series: run.directory.clone(),
                index: run.end(),
                token_count: manifest.token_count,
                is_stopped: manifest.has_ended,
                wait_ms: if manifest.answers_claims { ANSWER_WAIT_MS } else { knock_wait_ms },
                ..LifeSign::default()
            };
            signs.insert(timeline, sign);
        }
    }

    for sign in signs.values_mut() {
        sign.is_fenced = notice::read(storage, sign.timeline)? == Some(Certainty::Certain);
        sign.answer = notice::answer(storage, sign.timeline)?;
    }
    Ok(signs.into_values().collect())
}

/// Whether a timeline may serve, and look at the destination.
fn listens(sign: &LifeSign) -> bool {
    !sign.is_stopped && !sign.is_fenced
}

/// The first visit of the destinations, with which later ones are compared.
pub struct Inquest<'a> {
    seen: &'a [Seen],
    request: &'a Request,
    inquiry: &'a Inquiry,
    first: Vec<Destination>,
}

impl<'a> Inquest<'a> {
    /// `seen` are the members that take part, and `inquiry` is that of the first visit, with its claim.
    pub fn new(seen: &'a [Seen], request: &'a Request, inquiry: &'a Inquiry, first: Vec<Destination>) -> Self {
        Self { seen, request, inquiry, first }
    }

    fn members_of(&self, timeline: u64) -> impl Iterator<Item = &'a Seen> {
        self.seen.iter().filter(move |member| member.holding().is_some() && member.timeline().id == timeline)
    }

    /// Whether the recovery stops a timeline at its members' peer ports. A clone of a whole cluster has the original's ids, so
    /// that must never fence the original through the destination.
    fn is_at_hand(&self, timeline: u64) -> bool {
        self.members_of(timeline).any(Seen::has_leader)
    }

    /// Whether a timeline must stay silent for the recovery to go on.
    fn is_asked(&self, sign: &LifeSign) -> bool {
        listens(sign)
            && !self.is_at_hand(sign.timeline)
            && !self.request.fences(fence_id(sign.timeline, sign.cluster_id))
    }

    /// How long the timelines may take to answer, ms.
    pub fn wait_ms(&self) -> u64 {
        let signs = self.first.iter().flat_map(|destination| &destination.signs);
        signs.filter(|sign| self.is_asked(sign)).map(|sign| sign.wait_ms).max().unwrap_or(0)
    }

    /// Refuses the recovery if a timeline has shown life since the first visit.
    pub fn judge(&self, later: &[Destination]) -> Result<(), Refusal> {
        for (first, later) in self.first.iter().zip(later) {
            for before in first.signs.iter().filter(|sign| self.is_asked(sign)) {
                let url = first.url.clone();
                if !later.read_failure.is_empty() {
                    return Err(Refusal::NoAnswerRead { url, failure: later.read_failure.clone() });
                }

                let after = later.signs.iter().find(|sign| sign.timeline == before.timeline);
                if let Some(sign) = after.and_then(|after| self.life(before, after)) {
                    let cluster_id = before.cluster_id;
                    return Err(Refusal::ServesElsewhere {
                        cluster_id,
                        url,
                        sign,
                        id: fence_id(before.timeline, cluster_id),
                    });
                }
            }
        }
        Ok(())
    }

    fn life(&self, before: &LifeSign, after: &LifeSign) -> Option<&'static str> {
        // A survivor without a quorum may still upload what it has.
        let held = self.members_of(before.timeline).filter_map(Seen::holding).map(|holding| holding.index);
        if after.answer != before.answer {
            Some("one of its members has answered")
        } else if after.index > held.fold(before.index, u64::max) {
            Some("it uploads new changes")
        } else if after.series != before.series || after.token_count > before.token_count {
            Some("it keeps its backup up to date")
        } else {
            None
        }
    }

    /// Returns the notices that the recovered cluster owes, with those of the members' earlier recoveries. There is none for a
    /// timeline whose backup the operator has stopped.
    pub fn notices(&self) -> Vec<Notice> {
        let inherited = self.seen.iter().flat_map(|member| member.succession().notices);
        let mut notices = Vec::new();
        for notice in inherited.chain(self.first.iter().flat_map(|destination| self.new_notices(destination))) {
            let is_same = |other: &Notice| (other.timeline, &other.url) == (notice.timeline, &notice.url);
            if notice.is_certain || !notices.iter().any(is_same) {
                notices.retain(|other| !is_same(other));
                notices.push(notice);
            }
        }
        notices.split_off(notices.len().saturating_sub(NOTICES_MAX))
    }

    fn new_notices(&self, destination: &Destination) -> Vec<Notice> {
        // A snapshot file has no timeline, so nothing proves that those in the destination are its ancestors.
        let found = destination.signs.iter().filter(|sign| listens(sign) && !self.inquiry.timelines.is_empty());
        let found = found.map(|sign| (sign.timeline, destination.write_failure.is_empty()));
        let missing = self.missing(destination).map(|timeline| (timeline, false));

        let notice = |(timeline, was_asked): (u64, bool)| Notice {
            timeline,
            url: destination.url.clone(),
            is_certain: !self.is_at_hand(timeline) && (was_asked || self.request.fences(timeline)),
            id: self.inquiry.claim,
        };

        // The members that do not take part may be a quorum, so they get a notice that a cluster which serves withdraws.
        let are_all_here = self.seen.iter().all(|member| member.answer.is_ok());
        let needs_notice =
            |(timeline, _): &(u64, bool)| *timeline != 0 && !(are_all_here && self.is_at_hand(*timeline));
        found.chain(missing).filter(needs_notice).map(notice).collect()
    }

    /// The timelines whose members back up to a destination in which the visit found nothing of them.
    fn missing(&self, destination: &Destination) -> impl Iterator<Item = u64> {
        let backs_up_there = |member: &&Seen| {
            member.reply().is_some_and(|reply| reply.is_backup_running && reply.backup_url == destination.url)
        };
        let timelines = self.seen.iter().filter(backs_up_there).map(|member| member.timeline().id);
        timelines.filter(|timeline| destination.signs.iter().all(|sign| sign.timeline != *timeline))
    }

    /// Returns whether the operator has stopped a timeline's backup in a destination.
    pub fn is_stopped(&self, url: &str, timeline: u64) -> bool {
        let signs =
            self.first.iter().filter(|destination| destination.url == url).flat_map(|destination| &destination.signs);
        signs.into_iter().any(|sign| sign.timeline == timeline && sign.is_stopped)
    }

    /// Returns a line for each destination through which the old cluster cannot be asked. `asker` is the member that has tried.
    pub fn risks(&self, asker: &str) -> Vec<String> {
        let risk = |destination: &Destination| {
            let Destination { url, read_failure, write_failure, .. } = destination;
            let failure = if !read_failure.is_empty() {
                format!("cannot read {url}: {read_failure}")
            } else if !write_failure.is_empty() {
                format!("cannot write to {url}: {write_failure}")
            } else {
                self.missing(destination).next().map(|_| format!("finds nothing of its cluster's backup in {url}"))?
            };
            Some(format!(
                "Risk: {asker} {failure}\n  So the old cluster cannot be asked there. It is not fenced through the backup until the new \
                 cluster can write there, and without --fence not at all if it serves then"
            ))
        };
        self.first.iter().filter_map(risk).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{Holding, RecoveryReply, Succession, Timeline};

    #[test]
    fn recoveries_make_a_family_and_a_restored_copy_leaves_it() {
        let run = |(id, parent, is_recovery)| {
            let timeline = Some(Timeline { id, parent, is_recovery, ..Timeline::default() });
            Run { manifest: Some(BackupManifest { timeline, ..BackupManifest::default() }), ..Run::default() }
        };
        let runs = [(1, 0, false), (2, 1, true), (3, 1, false), (4, 2, true), (5, 3, true), (6, 0, true), (7, 1, true)]
            .map(run);
        assert_eq!(family(&runs, [4, 0]), BTreeSet::from([1, 2, 4, 7]));
    }

    #[test]
    fn a_notice_is_certain_only_after_a_claim_or_by_order_and_outlives_a_second_recovery() {
        let earlier = Notice { timeline: 6, is_certain: true, id: 1, ..Notice::default() };
        let reply = RecoveryReply {
            holding: Some(Holding { timeline: Some(Timeline { id: 7, ..Timeline::default() }), ..Holding::default() }),
            succession: Some(Succession { notices: vec![earlier], ..Succession::default() }),
            is_backup_running: true,
            ..RecoveryReply::default()
        };
        let seen = [Seen { member: Default::default(), answer: Ok(reply) }];
        let inquiry = Inquiry { timelines: vec![7], claim: 2, ..Inquiry::default() };
        let notices = |destination, fenced| {
            let request = Request { fenced, ..Request::default() };
            let notices = Inquest::new(&seen, &request, &inquiry, vec![destination]).notices();
            Vec::from_iter(notices.iter().map(|notice| (notice.timeline, notice.is_certain)))
        };

        let found = |is_stopped| Destination {
            signs: vec![LifeSign { timeline: 7, is_stopped, ..LifeSign::default() }],
            ..Destination::default()
        };
        let read_only = Destination { write_failure: "no".to_owned(), ..found(false) };
        assert_eq!(notices(found(false), Vec::new()), [(6, true), (7, true)]);
        assert_eq!(notices(read_only.clone(), Vec::new()), [(6, true), (7, false)]);
        assert_eq!(notices(read_only, vec![7]), [(6, true), (7, true)]);
        assert_eq!(notices(Destination::default(), Vec::new()), [(6, true), (7, false)]);
        assert_eq!(notices(found(true), Vec::new()), [(6, true)]);
    }

    #[test]
    fn each_sign_of_life_refuses_the_recovery() {
        let at = |sign: LifeSign| {
            vec![Destination { signs: vec![LifeSign { timeline: 7, ..sign }], ..Destination::default() }]
        };
        let (request, inquiry) = (Request::default(), Inquiry::default());
        let inquest = Inquest::new(&[], &request, &inquiry, at(LifeSign::default()));

        assert_eq!(inquest.judge(&at(LifeSign::default())), Ok(()));
        for sign in [
            LifeSign { answer: "1".into(), ..LifeSign::default() },
            LifeSign { index: 1, ..LifeSign::default() },
            LifeSign { token_count: 1, ..LifeSign::default() },
            LifeSign { series: "next".to_owned(), ..LifeSign::default() },
        ] {
            assert!(matches!(inquest.judge(&at(sign)), Err(Refusal::ServesElsewhere { .. })));
        }
        assert!(inquest.judge(&[Destination { read_failure: "down".to_owned(), ..Destination::default() }]).is_err());
    }
}
