//! Reads a list of objects: which orders there are, which stretches of history are whole, and which copy of the store leads to a moment.
//!
//! Reads no object. Invariant: a moment is offered only if a copy of the store and all of the log between them are there.

use crate::depot::Listed;
use crate::names::{BaseName, LogName, Name};
use quorate_text::Moment;
use std::collections::BTreeMap;

/// The moment that is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest one.
    End,
    /// When the store came to this revision.
    Revision(i64),
    /// The last moment that is not later than this time, s since 1970.
    Time(i64),
}

/// The objects of one order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// Its folder.
    pub folder: String,
    /// Ascending.
    pub bases: Vec<BaseName>,
    /// Ascending.
    pub logs: Vec<LogName>,
    /// Lengths of its objects together.
    pub bytes: u64,
}

/// A part of history of which every moment can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// Where it begins.
    pub from: BaseName,
    /// Its last entry.
    pub last: u64,
    /// The revision there, or the newest one before that is known.
    pub revision: i64,
    /// The time there.
    pub unix_s: i64,
}

/// A moment, and the copy of the store from which it is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The order's folder.
    pub folder: String,
    /// The copy of the store, and its length.
    pub base: Listed,
    /// The moment.
    pub target: Target,
}

impl Plan {
    /// The same moment from the copy before, if the log leads on from there: it was made by another member, or at another time.
    pub fn from_older_copy(&self, listed: &[Listed]) -> Option<Self> {
        let (_, Name::Base(current)) = Name::read(&self.base.name)? else { return None };
        let run = runs(listed).into_iter().find(|run| run.folder == self.folder)?;
        let older = *run.bases.iter().rfind(|base| base.index < current.index)?;
        let leads_on = run.behind(older.index).last().is_some_and(|log| log.last >= current.index);
        let path = Name::Base(older).path(&run.folder);
        let base = listed.iter().find(|object| object.name == path).filter(|_| leads_on)?.clone();
        Some(Self { base, ..self.clone() })
    }
}

/// All orders, oldest first. Objects that are not ours are passed over.
pub fn runs(listed: &[Listed]) -> Vec<Run> {
    let mut runs: BTreeMap<&str, Run> = BTreeMap::new();
    for object in listed {
        let Some((folder, name)) = Name::read(&object.name) else { continue };
        let run = runs.entry(folder).or_insert_with(|| Run { folder: folder.to_owned(), ..Run::default() });
        run.bytes += object.bytes;
        match name {
            Name::Base(base) => run.bases.push(base),
            Name::Log(log) => run.logs.push(log),
        }
    }
    let mut runs: Vec<Run> = runs.into_values().collect();
    for run in &mut runs {
        run.bases.sort_unstable();
        run.logs.sort_unstable();
    }
    runs
}

impl Run {
    /// The log from behind an entry on, as far as it has no gap, in as few objects as it takes.
    pub fn behind(&self, index: u64) -> Vec<LogName> {
        let (mut chain, mut next, mut position) = (Vec::new(), index + 1, 0);
        loop {
            let mut best: Option<LogName> = None;
            while let Some(log) = self.logs.get(position).filter(|log| log.first <= next) {
                if log.last >= next && best.is_none_or(|best| best.last < log.last) {
                    best = Some(*log);
                }
                position += 1;
            }
            let Some(best) = best else { return chain };
            next = best.last.saturating_add(1);
            chain.push(best);
        }
    }

    /// The stretches that are whole, oldest first.
    pub fn stretches(&self) -> Vec<Stretch> {
        let mut stretches: Vec<Stretch> = Vec::new();
        for &from in &self.bases {
            if stretches.last().is_some_and(|stretch| from.index <= stretch.last) {
                continue;
            }
            let chain = self.behind(from.index);
            let revision = chain.iter().map(|log| log.revision).max().unwrap_or(0).max(from.revision);
            let (last, unix_s) = chain.last().map_or((from.index, from.unix_s), |log| (log.last, log.unix_s));
            stretches.push(Stretch { from, last, revision, unix_s });
        }
        stretches
    }

    /// The newest copy from which a moment can be reached, if the names say so; what is inside may be a little older.
    fn base_for(&self, target: Target) -> Option<BaseName> {
        let is_before = |base: &BaseName| match target {
            Target::End => true,
            Target::Revision(revision) => base.revision <= revision,
            Target::Time(unix_s) => base.unix_s <= unix_s,
        };
        let stretch = self.stretches().into_iter().rfind(|stretch| is_before(&stretch.from))?;
        self.bases.iter().rfind(|base| is_before(base) && base.index <= stretch.last).copied()
    }
}

/// Chooses the copy that leads to a moment: of the newest order that has it, or of the one whose folder begins with `folder`.
pub fn plan(listed: &[Listed], folder: &str, target: Target) -> Result<Plan, String> {
    let runs = runs(listed);
    let mut chosen = runs.iter().rev().filter(|run| run.folder.starts_with(folder) && !run.bases.is_empty());
    let Some((run, base)) = chosen.find_map(|run| Some((run, run.base_for(target)?))) else {
        let oldest = runs.iter().filter(|run| run.folder.starts_with(folder)).find_map(|run| run.bases.first());
        return Err(match oldest {
            None => "there is no whole copy of a store".to_owned(),
            Some(oldest) => format!(
                "the oldest moment that is kept is revision {} at {}",
                oldest.revision,
                Moment::of_unix_s(oldest.unix_s).to_seconds()
            ),
        });
    };
    let path = Name::Base(base).path(&run.folder);
    let base = listed.iter().find(|object| object.name == path).cloned().expect("it was chosen from these");
    Ok(Plan { folder: run.folder.clone(), base, target })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLDER: &str = "2026-11-21T14-30-01.000-00000000000000ab";

    fn base(index: u64) -> Name {
        Name::Base(BaseName { index, revision: index as i64, unix_s: index as i64 * 10 })
    }

    fn log(first: u64, last: u64) -> Name {
        Name::Log(LogName { first, last, revision: last as i64, unix_s: last as i64 * 10 })
    }

    fn listed(names: &[Name]) -> Vec<Listed> {
        let mut listed: Vec<Listed> = names.iter().map(|name| Listed { name: name.path(FOLDER), bytes: 100 }).collect();
        listed.push(Listed { name: "somebody's notes".to_owned(), bytes: 1 });
        listed
    }

    #[test]
    fn a_moment_needs_a_copy_and_all_of_the_log_between() {
        // Overlapping parts, a gap from 31 to 39, and a copy behind it.
        let names = [base(10), log(11, 15), log(14, 20), log(11, 18), log(21, 30), log(40, 50), base(45), log(51, 60)];
        let listed = listed(&names);
        let runs = runs(&listed);
        assert_eq!((runs.len(), runs[0].bytes), (1, 800));
        let stretches: Vec<(u64, u64)> =
            runs[0].stretches().iter().map(|stretch| (stretch.from.index, stretch.last)).collect();
        assert_eq!(stretches, [(10, 30), (45, 60)]);
        let chain = |index| runs[0].behind(index).iter().map(|log| (log.first, log.last)).collect::<Vec<_>>();
        assert_eq!((chain(10), chain(45)), (vec![(11, 18), (14, 20), (21, 30)], vec![(40, 50), (51, 60)]));
        let base_for = |target| plan(&listed, "", target).map(|plan| plan.base.name);
        let (early, late) = (Ok(base(10).path(FOLDER)), Ok(base(45).path(FOLDER)));
        assert_eq!(
            [Target::End, Target::Revision(45), Target::Time(450)].map(base_for),
            [(); 3].map(|()| late.clone())
        );
        assert_eq!([Target::Revision(44), Target::Time(449)].map(base_for), [(); 2].map(|()| early.clone()));
        // The log does not lead from the first copy to the second one.
        let late = plan(&listed, "", Target::End).expect("there is one");
        assert_eq!(late.from_older_copy(&listed), None);
        let mended = [&listed[..], &[Listed { name: log(31, 39).path(FOLDER), bytes: 1 }]].concat();
        assert_eq!(late.from_older_copy(&mended).map(|plan| plan.base.name), early.ok());
        assert!(base_for(Target::Time(99)).is_err_and(|reason| reason.contains("revision 10")));
        assert!(plan(&listed[1..2], "", Target::End).is_err_and(|reason| reason.contains("no whole copy")));
    }
}
