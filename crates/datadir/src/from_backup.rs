//! Point-in-time recovery: restores a continuous backup into a store, or into a new member's directory.
//!
//! Invariant: if an object fails, the restore tries other objects only if they lead to the same restore point.

use crate::build::{Built, Plan as DirectoryPlan, build};
use crate::initial_cluster::NewCluster;
use crate::layout::DataDirectories;
use quorate_backup::catalog::{Run, survey};
use quorate_backup::choice::{Plan, Selector, WRONG_CLOCKS, owner, time};
use quorate_backup::key::Key;
use quorate_backup::restore::{Reached, ReadError, Source};
use quorate_backup::storage::ObjectStorage;
use quorate_go_compat::counted;
use quorate_store::meta::timeline::Beginning;
use quorate_store::store::Store;
use std::cell::{Cell, RefCell};

/// A restore point that was found in a backup.
pub struct RestorePoint {
    /// The storage that holds the backup.
    pub storage: Box<dyn ObjectStorage>,
    /// All series there, oldest first.
    pub runs: Vec<Run>,
    /// The key that decrypts the backup, if one was given.
    pub key: Option<Key>,
    selector: Selector,
    /// The objects that lead to the restore point.
    pub plan: Plan,
    /// Whether the restore continues when its digest differs from one that a member recorded.
    pub accepts_differences: bool,
}

/// The result of a restore.
pub struct Outcome {
    /// The plan that worked.
    pub plan: Plan,
    /// The restore point.
    pub reached: Reached,
}

impl Outcome {
    /// Names the cluster and the restore point.
    pub fn restore_point(&self) -> String {
        let (run, Reached { revision, unix_s, .. }) = (&self.plan.run, self.reached);
        format!("revision {revision} as of {}, of {}, from order {}", time(unix_s), owner(run), run.directory)
    }

    /// Returns a warning if the result may differ from the requested restore point.
    pub fn doubt(&self) -> Option<String> {
        self.plan.doubt.clone().or_else(|| self.reached.is_time_contradicted.then(|| WRONG_CLOCKS.to_owned()))
    }

    /// Returns all warnings and notes for the user.
    pub fn notes(&self) -> Vec<String> {
        let Reached { compared, differing, .. } = self.reached;
        let differs = (differing > 0).then(|| {
            format!("Compared with the members' data at {}: it differs at {differing}.", counted(compared, "moment"))
        });
        [differs, self.doubt(), self.plan.others.clone()].into_iter().flatten().collect()
    }
}

impl RestorePoint {
    /// Finds the objects from which a restore point is restored.
    pub fn find(storage: Box<dyn ObjectStorage>, selector: Selector, key: Option<Key>) -> anyhow::Result<Self> {
        let runs = survey(&*storage)?;
        let plan = selector.plan(&runs).map_err(anyhow::Error::msg)?;
        Ok(Self { storage, runs, key, selector, plan, accepts_differences: false })
    }

    /// Returns the series of the chosen lineage whose names begin with `series`.
    pub fn lineage<'a>(&'a self, series: &'a str) -> impl Iterator<Item = &'a Run> {
        self.runs
            .iter()
            .filter(move |run| run.lineage() == self.plan.run.lineage() && run.directory.starts_with(series))
    }

    /// The reader of the present plan.
    pub fn source(&self) -> Source<'_> {
        Source::new(&*self.storage, self.key.clone(), &self.plan).accepting_differences(self.accepts_differences)
    }

    /// Runs `attempt` on the plan. If an object is damaged or unreadable, or leads to a wrong digest, reports that to
    /// `tell` and retries with a plan that avoids the object.
    pub fn restore<T>(
        &mut self,
        tell: &mut dyn FnMut(String),
        mut attempt: impl FnMut(&Source<'_>) -> anyhow::Result<(T, Reached)>,
    ) -> anyhow::Result<(T, Outcome)> {
        loop {
            let source = self.source();
            let error = match attempt(&source) {
                Ok((restored, reached)) => return Ok((restored, Outcome { plan: self.plan.clone(), reached })),
                Err(error) => error,
            };
            let Some(culprit) = error.downcast_ref().and_then(|error| source.culprit(error)) else { return Err(error) };

            // The restore point stays that of the same series.
            self.selector.series.clone_from(&self.plan.run.directory);
            self.selector.excluded.insert(culprit);
            match self.selector.plan(&self.runs) {
                Ok(plan) => self.plan = Plan { others: self.plan.others.take(), ..plan },
                Err(_) if matches!(error.downcast_ref(), Some(ReadError::Differs(_))) => return Err(error),
                Err(reason) => anyhow::bail!("{error:#}; without it, {reason}"),
            }
            tell(format!("{error:#}; trying an older copy of the store, or other objects"));
        }
    }

    /// Makes a member's directory. `progress` is told the bytes so far, and the length of the copy while that is read.
    pub fn build(
        &mut self,
        directories: &DataDirectories,
        cluster: &NewCluster,
        beginning: Beginning,
        tell: &mut dyn FnMut(String),
        progress: &mut dyn FnMut(u64, Option<u64>),
    ) -> anyhow::Result<(Built, Outcome)> {
        // An old restore point must not bring an old retention back.
        let mut lineages = self.plan.run.manifest.as_ref().map_or_else(Vec::new, |manifest| manifest.ancestors.clone());
        lineages.push(self.plan.run.lineage());
        let kin = self.runs.iter().filter(|run| run.is_kin_to(&lineages));
        let retention = kin.rev().find_map(|run| run.manifest.as_ref()?.retention);
        let (beginning, progress) = (Beginning { retention, ..beginning }, &RefCell::new(progress));

        self.restore(tell, |source| {
            let (base_bytes, reached) = (source.base().bytes, &Cell::new(Reached::default()));
            let built = build(directories, cluster, |builder| {
                let checkpoint =
                    source.load_into(builder, &mut |bytes| progress.borrow_mut()(bytes, Some(base_bytes)))?;
                let on_top = move |store: &mut Store| {
                    reached.set(source.replay(store, &mut |bytes| progress.borrow_mut()(base_bytes + bytes, None))?);
                    Ok(())
                };
                let (position, beginning) = (Some((cluster.members.len() as u64, 1)), beginning.clone());
                Ok((
                    checkpoint,
                    DirectoryPlan { on_top: Some(Box::new(on_top)), position, beginning, ends_damage: false },
                ))
            })?;
            Ok((built, reached.get()))
        })
    }
}
