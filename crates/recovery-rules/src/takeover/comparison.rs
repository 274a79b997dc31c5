//! Compares a member's data with that of the other voters, and decides whether a majority confirms it.
//!
//! Members stop at different entries and compactions. So two of them compare at the newest entry that both logs have: the revision
//! there, the hash of the history that both still have, and the users, roles and leases that no later entry changes. A voter
//! that runs etcd gives only a hash.
//!
//! A voter that agrees at or after the end of this member's data file confirms all of its data, since the rest follows from the log.
//! Except just after a membership change, a majority has every applied entry, so sound voters on Quorate confirm the newest log.
//!
//! Any other agreement is partial, and the fault may lie in the part that was not compared. It counts only when all voters have
//! been compared, and only if its voter also differs from each one that contradicts this member. A voter that agrees with both sides
//! decides nothing. A voter that gives no data may be the only one that would contradict, so no timeout ends the wait for it. Only
//! the operator does, by naming it as lost.

use super::PEERS_MAX;
use quorate_proto::quoratepb::{TakeoverComparison, TakeoverHash, TakeoverPoint as Point, TakeoverSummary as Summary};
use std::collections::BTreeMap;

/// The history up to a revision, as a compaction leaves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub revision: i64,
    /// 0 stands for no compaction.
    pub compact_revision: i64,
}

/// The answer of a running etcd to HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdHash {
    pub span: Span,
    pub hash: u32,
}

/// How another voter's data relates to this member's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Equal,
    /// The data is equal at an earlier entry, or only some of it could be compared.
    PartlyEqual,
    Differs(Difference),
    /// The voter runs etcd, and has applied writes that this member lacks. This member's log is old, or one of them has diverged.
    Ahead,
    /// The comparison is under way.
    Pending,
    /// One member has compacted beyond the other's revision.
    Compacted,
    /// The voter runs etcd, and gives no hash that can be compared, for this reason.
    NoHash(String),
    /// The voter's release of Quorate does not compare.
    OldRelease,
    Silent,
    /// The voter gives no data, and the operator has named it as lost.
    Lost,
}

impl Finding {
    /// Returns whether the voter's data stays unknown until the voter runs this program.
    pub(super) fn is_unknown(&self) -> bool {
        matches!(self, Self::NoHash(_) | Self::OldRelease | Self::Silent)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    Revision,
    Keys,
    Auth,
    Leases,
}

/// The latest facts about another member's data.
enum Evidence {
    Quorate(TakeoverComparison),
    Etcd(EtcdAnswers),
    NoHash(String),
}

struct EtcdAnswers {
    /// The hash at etcd's newest revision.
    newest: EtcdHash,
    /// The hash at this member's committed revision, which is needed if etcd is ahead.
    earlier: Option<EtcdHash>,
    /// The revision of the latest request.
    asked: i64,
}

/// One member's side of the comparison.
#[derive(Default)]
pub(super) struct Comparison {
    own: Option<Summary>,
    hashes: BTreeMap<Span, u32>,
    others: BTreeMap<u64, Evidence>,
}

impl Comparison {
    pub(super) fn begin(&mut self, own: Summary) {
        self.own = Some(own);
    }

    pub(super) fn receive(&mut self, id: u64, other: &TakeoverComparison) {
        // A member that restarts does not withdraw its contradiction before it has read its data again.
        let contradicts = || matches!(self.finding(id), Finding::Differs(_) | Finding::Ahead);
        let has_place = self.others.len() < PEERS_MAX || self.others.contains_key(&id);
        if has_place && (other.summary.is_some() || !contradicts()) {
            self.others.insert(id, Evidence::Quorate(other.clone()));
        }
    }

    /// Returns whether a member had its data confirmed while this one waited.
    pub(super) fn was_confirmed(&self, id: u64) -> bool {
        matches!(self.others.get(&id), Some(Evidence::Quorate(report)) if report.is_confirmed)
    }

    /// etcd may still be applying entries, so it is asked until it agrees.
    pub(super) fn etcd_question(&self, id: u64) -> Option<i64> {
        let Some(Evidence::Etcd(answers)) = self.others.get(&id) else { return Some(0) };
        match self.finding(id) {
            Finding::PartlyEqual | Finding::Pending => None,
            Finding::Ahead if answers.asked == 0 => self.own.as_ref().map(committed_revision),
            _ => Some(0),
        }
    }

    pub(super) fn receive_etcd_hash(&mut self, id: u64, asked: i64, answer: Result<EtcdHash, String>) {
        match (self.others.get_mut(&id), answer) {
            (Some(Evidence::Etcd(answers)), answer) => {
                answers.asked = asked;
                match answer {
                    Ok(hash) if asked == 0 => answers.newest = hash,
                    Ok(hash) => answers.earlier = Some(hash),
                    Err(_) => {}
                }
            }
            // The member may have changed its program while the request was under way.
            (Some(Evidence::Quorate(_)), Err(_)) => {}
            (_, Ok(_)) if asked != 0 => {}
            (_, answer) => {
                let first = |newest| Evidence::Etcd(EtcdAnswers { newest, earlier: None, asked });
                self.others.insert(id, answer.map_or_else(Evidence::NoHash, first));
            }
        }
    }

    /// Returns a part of this member's history that a comparison needs, and that has no hash yet.
    pub(super) fn missing_hash(&self) -> Option<Span> {
        self.spans().into_iter().find(|span| !self.hashes.contains_key(span))
    }

    pub(super) fn hashed(&mut self, span: Span, hash: u32) {
        let needed = self.spans();
        self.hashes.insert(span, hash);
        self.hashes.retain(|span, _| needed.contains(span));
    }

    pub(super) fn report(&self, is_confirmed: bool) -> TakeoverComparison {
        let hashes = self.hashes.iter().map(|(&Span { revision, compact_revision }, &hash)| TakeoverHash {
            revision,
            compact_revision,
            hash,
        });
        let differing = self.others.keys().copied().filter(|&id| matches!(self.finding(id), Finding::Differs(_)));
        TakeoverComparison {
            summary: self.own.clone(),
            hashes: hashes.collect(),
            differing: differing.collect(),
            is_confirmed,
        }
    }

    /// Returns whether this member and those of the other `voters` that confirm its data are a majority.
    pub(super) fn is_confirmed(&self, voters: &[(u64, Finding)]) -> bool {
        let settles_all_doubts = |witness: u64| {
            voters.iter().all(|(id, finding)| match finding {
                Finding::Differs(_) | Finding::Ahead => self.names(witness, *id) || self.names(*id, witness),
                finding => *finding != Finding::Pending && !finding.is_unknown(),
            })
        };
        let confirming = voters.iter().filter(|(id, finding)| {
            *finding == Finding::Equal || *finding == Finding::PartlyEqual && settles_all_doubts(*id)
        });
        2 * (confirming.count() + 1) > voters.len() + 1 && !self.has_odd_password(voters)
    }

    /// Returns whether a majority shares a password hash that this member lacks. Two hashes alone prove nothing, because each member
    /// of etcd 3.4 chooses its own salt.
    fn has_odd_password(&self, voters: &[(u64, Finding)]) -> bool {
        let Some(own) = &self.own else { return false };
        let summaries = voters.iter().filter_map(|(id, _)| match self.others.get(id)? {
            Evidence::Quorate(report) => report.summary.as_ref().filter(|other| is_auth_equal(own, other)),
            _ => None,
        });
        let summaries: Vec<&Summary> = summaries.collect();

        own.passwords.iter().enumerate().any(|(user, ours)| {
            let others = || summaries.iter().filter_map(|other| other.passwords.get(user)).filter(|hash| *hash != ours);
            others().any(|hash| 2 * others().filter(|other| *other == hash).count() > voters.len() + 1)
        })
    }

    pub(super) fn finding(&self, id: u64) -> Finding {
        match (&self.own, self.others.get(&id)) {
            (Some(own), Some(Evidence::Quorate(TakeoverComparison { summary: Some(other), hashes, .. }))) => {
                self.compare_with_quorate(own, other, hashes)
            }
            (Some(own), Some(Evidence::Etcd(answers))) => self.compare_with_etcd(own, answers),
            (_, Some(Evidence::NoHash(error))) => Finding::NoHash(error.clone()),
            _ => Finding::Pending,
        }
    }

    fn compare_with_quorate(&self, own: &Summary, other: &Summary, hashes: &[TakeoverHash]) -> Finding {
        let Some(point) = common_point(own, other) else { return Finding::Compacted };
        if let Some(difference) = difference_at(point, own, other) {
            return Finding::Differs(difference);
        }

        let span = common_span(point, own, other);
        let theirs =
            hashes.iter().find(|it| (it.revision, it.compact_revision) == (span.revision, span.compact_revision));
        let is_whole = applied_index(own) <= point.index
            && is_auth_equal(own, other)
            && own.passwords == other.passwords
            && leases_differ(own, other).is_some();
        match self.compare_keys(own, span, theirs.map(|it| it.hash)) {
            Finding::PartlyEqual if is_whole => Finding::Equal,
            finding => finding,
        }
    }

    fn compare_with_etcd(&self, own: &Summary, EtcdAnswers { newest, earlier, .. }: &EtcdAnswers) -> Finding {
        let compare = |answer: EtcdHash| self.compare_keys(own, answer.span, Some(answer.hash));
        let finding = compare(*newest);

        // etcd's cluster may have replaced this member's uncommitted entries, so another hash there proves no fault.
        let is_replaced = matches!(finding, Finding::Differs(_)) && newest.span.revision > committed_revision(own);
        if newest.span.revision > end(own).revision || is_replaced {
            return earlier.map(compare).filter(|it| matches!(it, Finding::Differs(_))).unwrap_or(Finding::Ahead);
        }

        // etcd hashes only from its own compaction on. Quorate on the same files can hash from this member's.
        if finding == Finding::Compacted { Finding::NoHash("it lacks a compaction".to_owned()) } else { finding }
    }

    fn compare_keys(&self, own: &Summary, span: Span, theirs: Option<u32>) -> Finding {
        match self.hashes.get(&span).zip(theirs) {
            _ if !holds(own, span) => Finding::Compacted,
            None => Finding::Pending,
            Some((&ours, theirs)) if ours == theirs => Finding::PartlyEqual,
            Some(_) => Finding::Differs(Difference::Keys),
        }
    }

    /// Returns whether a member reports that the data of `other` differs from its own.
    fn names(&self, id: u64, other: u64) -> bool {
        matches!(self.others.get(&id), Some(Evidence::Quorate(report)) if report.differing.contains(&other))
    }

    /// Returns the parts of this member's history that the comparisons need.
    fn spans(&self) -> Vec<Span> {
        let Some(own) = &self.own else { return Vec::new() };
        let spans = self.others.values().flat_map(|evidence| match evidence {
            Evidence::Quorate(TakeoverComparison { summary: Some(other), .. }) => {
                [common_point(own, other).map(|point| common_span(point, own, other)), None]
            }
            Evidence::Etcd(answers) => [Some(answers.newest.span), answers.earlier.map(|earlier| earlier.span)],
            _ => [None, None],
        });
        spans.flatten().filter(|span| holds(own, *span)).collect()
    }
}

/// Returns the newest point whose entry is certainly in both logs. Both members find the same one.
fn common_point(one: &Summary, other: &Summary) -> Option<Point> {
    let newest_shared = |one: &Summary, other: &Summary| {
        one.points.iter().copied().rfind(|point| {
            // A log that has an entry of some term has all earlier entries of that term (Raft's log matching).
            let next = other.points.get(other.points.partition_point(|it| it.index < point.index));
            point.index <= one.commit.min(other.commit)
                || next.is_some_and(|next| next.term == point.term && point.term != 0)
        })
    };
    newest_shared(one, other).into_iter().chain(newest_shared(other, one)).max_by_key(|it| (it.index, it.revision))
}

fn common_span(point: Point, one: &Summary, other: &Summary) -> Span {
    Span { revision: point.revision, compact_revision: one.compact_revision.max(other.compact_revision) }
}

/// Returns a difference that two summaries prove without a hash of the keys, and so across any compaction.
fn difference_at(point: Point, one: &Summary, other: &Summary) -> Option<Difference> {
    // Revisions never fall along a log.
    let contradicts = |it: &Point| {
        it.index <= point.index && it.revision > point.revision
            || it.index >= point.index && it.revision < point.revision
    };
    // A member whose users and roles are those of the common entry can differ from the other one only by fewer changes.
    let is_settled = |it: &Summary| it.auth_index <= point.index;
    let must_agree = |it: &Summary, later: &Summary| {
        is_settled(it) && (is_settled(later) || (1..=it.auth_revision).contains(&later.auth_revision))
    };

    let differences = [
        (one.points.iter().chain(&other.points).any(contradicts), Difference::Revision),
        (!is_auth_equal(one, other) && (must_agree(one, other) || must_agree(other, one)), Difference::Auth),
        (leases_differ(one, other) == Some(true), Difference::Leases),
    ];
    differences.into_iter().find_map(|(holds, difference)| holds.then_some(difference))
}

/// Compares the leases that no entry after the older data file grants or revokes. Returns `None` if those entries are unknown.
fn leases_differ(one: &Summary, other: &Summary) -> Option<bool> {
    let since = applied_index(one).min(applied_index(other));
    let has_changed = |it: &Summary, id: &i64| {
        it.changed_leases.binary_search(id).is_ok_and(|position| it.change_indexes.get(position) > Some(&since))
    };
    let lacks = |it: &Summary, id: &i64| {
        it.lease_ids.binary_search(id).is_err_and(|position| position < it.lease_ids.len() || !it.has_more_leases)
    };
    let has_surplus = |it: &Summary, peer: &Summary| {
        it.lease_ids.iter().any(|id| lacks(peer, id) && !has_changed(it, id) && !has_changed(peer, id))
    };

    let is_known = one.lease_index.max(other.lease_index) <= since;
    is_known.then(|| one.lease_ids != other.lease_ids && (has_surplus(one, other) || has_surplus(other, one)))
}

/// Returns whether a member has the records to hash a span.
fn holds(summary: &Summary, span: Span) -> bool {
    (summary.compact_revision..=span.revision).contains(&span.compact_revision)
        && span.revision <= end(summary).revision
}

/// An auth revision of 0 is unknown.
fn is_auth_equal(one: &Summary, other: &Summary) -> bool {
    one.auth_hash == other.auth_hash
        && (one.auth_revision == other.auth_revision || one.auth_revision.min(other.auth_revision) == 0)
}

fn applied_index(summary: &Summary) -> u64 {
    summary.points.first().map_or(0, |file| file.index)
}

fn end(summary: &Summary) -> Point {
    summary.points.last().copied().unwrap_or_default()
}

fn committed_revision(summary: &Summary) -> i64 {
    summary.points.iter().rfind(|point| point.index <= summary.commit).map_or(0, |point| point.revision)
}
