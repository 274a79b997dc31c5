//! What the operator has decided about the names under which a member without data may join by itself.
//!
//! A member that has lost its data has a new id, so only its name tells that it was removed. A decision ends when a member of that
//! name has started. The table is not part of the digest, and only a leader that admits a member reads it.

use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{MemberChange, NamedAdmission};

/// Beyond this size of all names and URLs, the oldest decisions are forgotten.
const NAME_BYTES_MAX: usize = 64 << 10;

/// Whether a member without data may join under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Nothing was decided, so `--initial-cluster-state` of the leader counts.
    Undecided,
    /// An operator has removed the member of this name.
    Removed,
    /// `member allow` or a recovery has allowed this name.
    Allowed,
}

impl Admission {
    /// Returns whether a leader adds a member of this name. `is_auto` is whether the leader has `--initial-cluster-state=auto`.
    pub fn admits(self, is_auto: bool) -> bool {
        self == Self::Allowed || self == Self::Undecided && is_auto
    }
}

/// The decisions, oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Admissions(Vec<NamedAdmission>);

impl Admissions {
    /// The table of a checkpoint.
    pub fn load(record: &[NamedAdmission]) -> Self {
        Self(record.to_vec())
    }

    /// The table for a checkpoint.
    pub fn record(&self) -> Vec<NamedAdmission> {
        self.0.clone()
    }

    /// Returns the decision about a name.
    pub fn of(&self, name: &str) -> Admission {
        match self.0.iter().find(|entry| entry.name == name) {
            None => Admission::Undecided,
            Some(entry) if entry.is_allowed => Admission::Allowed,
            Some(_) => Admission::Removed,
        }
    }

    /// Returns the names that were removed.
    pub fn removed(&self) -> Vec<String> {
        self.0.iter().filter(|entry| !entry.is_allowed).map(|entry| entry.name.clone()).collect()
    }

    /// Replaces the decision about a name.
    pub fn set(&mut self, name: &str, admission: Admission) {
        self.0.retain(|entry| entry.name != name);
        if admission != Admission::Undecided && !name.is_empty() {
            let is_allowed = admission == Admission::Allowed;
            self.push(NamedAdmission { name: name.to_owned(), is_allowed, peer_urls: Vec::new() });
        }
    }

    /// Allows a member that a recovery expects back, unless an operator has removed it.
    pub fn expect(&mut self, returning: &NamedAdmission) {
        if self.of(&returning.name) != Admission::Removed {
            self.set(&returning.name, Admission::Undecided);
            self.push(NamedAdmission { is_allowed: true, ..returning.clone() });
        }
    }

    /// Forgets where members are expected. A copy or a restore of the data must not call its original's machines.
    pub fn forget_urls(&mut self) {
        self.0.iter_mut().for_each(|entry| entry.peer_urls.clear());
    }

    /// Returns the peer URLs of the members that a recovery still expects.
    pub fn awaited_urls(&self) -> Vec<String> {
        self.0.iter().flat_map(|entry| entry.peer_urls.clone()).collect()
    }

    fn push(&mut self, entry: NamedAdmission) {
        self.0.push(entry);
        let texts = |entry: &NamedAdmission| entry.name.len() + entry.peer_urls.iter().map(String::len).sum::<usize>();
        while self.0.iter().map(texts).sum::<usize>() > NAME_BYTES_MAX {
            self.0.remove(0);
        }
    }

    /// Records the names that a membership change has taken out of the cluster.
    pub fn note_change(&mut self, change: Option<&MemberChange>, before: &[Member], after: &[Member]) {
        if change.is_some_and(|change| change.may_return) {
            return;
        }
        for gone in before.iter().filter(|gone| after.iter().all(|member| member.name != gone.name)) {
            self.set(&gone.name, Admission::Removed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(names: &[&str]) -> Vec<Member> {
        names.iter().map(|&name| Member { name: name.to_owned(), ..Member::default() }).collect()
    }

    #[test]
    fn a_name_is_removed_when_its_last_member_leaves_for_good() {
        let mut admissions = Admissions::default();
        admissions.note_change(None, &members(&["a", "b", "b"]), &members(&["a", "b"]));
        let returning = MemberChange { may_return: true, ..MemberChange::default() };
        admissions.note_change(Some(&returning), &members(&["a", "b"]), &members(&["a"]));
        admissions.note_change(None, &members(&["a", ""]), &members(&["a"]));
        assert_eq!(admissions, Admissions::default());

        admissions.set("b", Admission::Allowed);
        admissions.note_change(None, &members(&["a", "b"]), &members(&["a"]));
        let admissions = Admissions::load(&admissions.record());
        assert_eq!([admissions.of("a"), admissions.of("b")], [Admission::Undecided, Admission::Removed]);
    }

    #[test]
    fn a_full_table_forgets_its_oldest_names() {
        let mut admissions = Admissions::default();
        let names = ["a", "b", "c"].map(|letter| letter.repeat(NAME_BYTES_MAX / 2));
        names.iter().for_each(|name| admissions.set(name, Admission::Removed));
        assert_eq!(
            names.map(|name| admissions.of(&name)),
            [Admission::Undecided, Admission::Removed, Admission::Removed]
        );
    }
}
