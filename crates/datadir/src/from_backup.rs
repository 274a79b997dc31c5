//! Point-in-time recovery: restores a continuous backup into a store, or into a new member's directory.
//!
//! Invariant: if an object fails, the restore tries other objects only if they lead to the same restore point.

use crate::build::{BuildPlan, Built, build};
use crate::initial_cluster::NewCluster;
use crate::layout::DataDirectories;
use quorate_backup::catalog::{StoredSeries, list_all};
use quorate_backup::key::Key;
use quorate_backup::restore::{BackupReader, ReachedPoint, ReadError};
use quorate_backup::restore_plan::{PlanError, RestorePlan, Selector, WRONG_CLOCKS, describe_owner, format_time};
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_go_compat::counted;
use quorate_go_compat::io_text::with_causes;
use quorate_store::meta::timeline::TimelineStart;
use quorate_store::store::Store;
use std::cell::{Cell, RefCell};

/// Why a restore from a backup fails.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be listed.
    #[error(transparent)]
    Listing(#[from] StorageError),
    /// The backup does not have the restore point.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The planned objects cannot be read or applied.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// An object has failed, and the other objects do not lead to the restore point.
    #[error("{}; without it, {plan_error}", with_causes(read_error))]
    NoAlternative { read_error: Box<ReadError>, plan_error: PlanError },
    /// The data directory cannot be built.
    #[error(transparent)]
    Directory(anyhow::Error),
}

/// A restore point that was found in a backup.
pub struct RestorePoint {
    /// The storage that holds the backup.
    pub storage: Box<dyn ObjectStorage>,
    /// All series there, oldest first.
    pub all_series: Vec<StoredSeries>,
    /// The key that decrypts the backup, if one was given.
    pub key: Option<Key>,
    selector: Selector,
    /// The objects that lead to the restore point.
    pub plan: RestorePlan,
    /// Whether the restore continues when its digest differs from one that a member recorded.
    pub accepts_differences: bool,
}

/// The result of a restore.
pub struct RestoreOutcome {
    /// The plan that worked.
    pub plan: RestorePlan,
    /// The restore point.
    pub reached: ReachedPoint,
}

impl RestoreOutcome {
    /// Names the cluster and the restore point.
    pub fn restore_point(&self) -> String {
        let (series, ReachedPoint { revision, unix_s, .. }) = (&self.plan.series, self.reached);
        format!(
            "revision {revision} as of {}, of {}, from the backup series {}",
            format_time(unix_s),
            describe_owner(series),
            series.directory
        )
    }

    /// Returns a warning if the result may differ from the requested restore point.
    pub fn warning(&self) -> Option<String> {
        self.plan.warning.clone().or_else(|| self.reached.is_time_contradicted.then(|| WRONG_CLOCKS.to_owned()))
    }

    /// Returns all warnings and notes for the user.
    pub fn notes(&self) -> Vec<String> {
        let ReachedPoint { compared, differing, .. } = self.reached;
        let differs = (differing > 0).then(|| {
            format!("Compared with the members' data at {}: it differs at {differing}.", counted(compared, "moment"))
        });
        [differs, self.warning(), self.plan.other_cluster_note.clone()].into_iter().flatten().collect()
    }
}

impl RestorePoint {
    /// Finds the objects from which a restore point is restored.
    pub fn find(storage: Box<dyn ObjectStorage>, selector: Selector, key: Option<Key>) -> Result<Self, RestoreError> {
        let all_series = list_all(&*storage)?;
        let plan = selector.plan(&all_series)?;
        Ok(Self { storage, all_series, key, selector, plan, accepts_differences: false })
    }

    /// Returns the series of the chosen lineage whose names begin with `prefix`.
    pub fn lineage<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a StoredSeries> {
        self.all_series.iter().filter(move |series| {
            series.lineage() == self.plan.series.lineage() && series.directory.starts_with(prefix)
        })
    }

    /// The reader of the present plan.
    pub fn source(&self) -> BackupReader<'_> {
        BackupReader::new(&*self.storage, self.key.clone(), &self.plan).accepting_differences(self.accepts_differences)
    }

    /// Runs `attempt` on the plan. If an object is damaged or unreadable, or leads to a wrong digest, reports that to `warn`
    /// and retries with a plan that avoids the object.
    pub fn restore<T>(
        &mut self,
        warn: &mut dyn FnMut(String),
        mut attempt: impl FnMut(&BackupReader<'_>) -> Result<(T, ReachedPoint), RestoreError>,
    ) -> Result<(T, RestoreOutcome), RestoreError> {
        loop {
            let source = self.source();
            let error = match attempt(&source) {
                Ok((restored, reached)) => return Ok((restored, RestoreOutcome { plan: self.plan.clone(), reached })),
                Err(RestoreError::Read(error)) => error,
                Err(error) => return Err(error),
            };
            let Some(faulty_object) = source.faulty_object(&error) else { return Err(error.into()) };

            // The restore point stays that of the same series.
            self.selector.series_prefix.clone_from(&self.plan.series.directory);
            self.selector.excluded.insert(faulty_object);
            match self.selector.plan(&self.all_series) {
                Ok(plan) => self.plan = RestorePlan { other_cluster_note: self.plan.other_cluster_note.take(), ..plan },
                Err(_) if matches!(error, ReadError::Differs(_)) => return Err(error.into()),
                Err(plan_error) => return Err(RestoreError::NoAlternative { read_error: Box::new(error), plan_error }),
            }
            warn(format!("{}; trying an older copy of the store, or other objects", with_causes(&error)));
        }
    }

    /// Builds a member's directory. `progress` receives the bytes read so far, and the length of the base while that is read.
    pub fn build(
        &mut self,
        directories: &DataDirectories,
        cluster: &NewCluster,
        timeline_start: TimelineStart,
        warn: &mut dyn FnMut(String),
        progress: &mut dyn FnMut(u64, Option<u64>),
    ) -> Result<(Built, RestoreOutcome), RestoreError> {
        // An old restore point must not bring an old retention back.
        let mut lineages =
            self.plan.series.manifest.as_ref().map_or_else(Vec::new, |manifest| manifest.ancestors.clone());
        lineages.push(self.plan.series.lineage());
        let related = self.all_series.iter().filter(|series| series.is_related_to(&lineages));
        let retention = related.rev().find_map(|series| series.manifest.as_ref()?.retention);
        let (timeline_start, progress) = (TimelineStart { retention, ..timeline_start }, &RefCell::new(progress));

        self.restore(warn, |source| {
            let (base_bytes, reached) = (source.base().bytes, &Cell::new(ReachedPoint::default()));
            let built = build(directories, cluster, |builder| {
                let checkpoint =
                    source.load_into(builder, &mut |bytes| progress.borrow_mut()(bytes, Some(base_bytes)))?;
                let replay_step = move |store: &mut Store| {
                    reached.set(source.replay(store, &mut |bytes| progress.borrow_mut()(base_bytes + bytes, None))?);
                    Ok(())
                };
                let (position, timeline_start) = (Some((cluster.members.len() as u64, 1)), timeline_start.clone());
                Ok((
                    checkpoint,
                    BuildPlan {
                        replay_step: Some(Box::new(replay_step)),
                        position,
                        timeline_start,
                        ..BuildPlan::default()
                    },
                ))
            });

            // `build` passes the errors of the two steps above through unchanged.
            let built =
                built.map_err(|error| error.downcast().map_or_else(RestoreError::Directory, RestoreError::Read))?;
            Ok((built, reached.get()))
        })
    }
}
