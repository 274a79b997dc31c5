//! The decisions of `quorate deploy`: which members change, in which order, and whether a step may be taken now. No I/O.
//!
//! Invariants: a member that may be voting is stopped only if [`Survey::may_stop`] allows it. A member without data is
//! started only into a cluster with a quorum, or for a bootstrap that the operator has ordered.

use quorate_cli_common::survey::{Health, Role, StopError, Survey};

/// What the operator has asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Intent {
    pub(super) scope: Scope,
    pub(super) may_bootstrap: bool,
    /// Whether to restart members that have not changed.
    pub(super) restarts_all: bool,
    pub(super) may_interrupt_quorum: bool,
    /// The members that are left alone, and may be down.
    pub(super) skipped: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scope {
    Certificates,
    /// The files and the program are installed, but no member is started or stopped.
    Files,
    #[default]
    Everything,
}

/// What the directory remembers of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Record {
    Nothing,
    /// A bootstrap has begun, and has not enabled authentication yet.
    Bootstrapping,
    Cluster(u64),
}

/// A member of the directory.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberState {
    pub(super) name: String,
    pub(super) peer_urls: Vec<String>,
    pub(super) is_chosen: bool,
    /// `None` if the machine is skipped or cannot be reached. Otherwise, the command holds its lock.
    pub(super) machine: Option<MachineState>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MachineState {
    pub(super) is_running: bool,
    pub(super) has_data: bool,
    /// Whether anything differs that needs no restart: certificates, or how the unit starts.
    pub(super) has_live_changes: bool,
    /// Whether anything differs that a member reads only at its start.
    pub(super) has_other_changes: bool,
    /// Whether such a change is installed already, and the member has not restarted since.
    pub(super) is_restart_due: bool,
}

/// A step, with the index of its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Installs the changes that need no restart.
    Reload(usize),
    /// Installs everything, and leaves the service as it is.
    Install(usize),
    /// Installs everything, and starts or restarts the member.
    Activate(usize),
}

/// What activating a member amounts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activation {
    Bootstrap,
    Start,
    Join,
    Restart,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// Whether the cluster is new, or its bootstrap is unfinished. Authentication is then enabled at the end.
    pub(super) is_bootstrap: bool,
}

/// The reason why nothing is done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the member at {url} belongs to the cluster {found:x}, and not to {expected:x}. Check the directory and the \
         addresses. If a restore has changed the ID, delete the file cluster-id in the directory"
    )]
    OtherCluster { url: String, found: u64, expected: u64 },
    #[error(
        "no machine has data, and no member answers. For a new cluster, pass --bootstrap. If the data is lost, pass \
         --no-start, and follow disaster-recovery.md"
    )]
    NoCluster,
    #[error(
        "this directory belongs to the cluster {0:x}, but no machine has its data. Check that the disks are mounted. If \
         the data is lost, pass --no-start, and follow disaster-recovery.md. For a new and empty cluster, delete the \
         file cluster-id in the directory"
    )]
    DataLost(u64),
    #[error("a bootstrap needs every member's machine, also that of {0}")]
    PartialBootstrap(String),
    #[error(
        "a bootstrap was interrupted, and authentication may be off. Repeat the command with --bootstrap, or give it up \
         by deleting the file cluster-id in the directory"
    )]
    UnfinishedBootstrap,
    #[error(
        "the machine of {0} has data, but the cluster has no such member. If it was removed, run `quorate retire`, or \
         move its data away to add it again. If it has missed a recovery, run `quorate recover` again"
    )]
    Removed(String),
    #[error("the machine of {0} has no data, but a member of that name is healthy elsewhere. Check its host")]
    RunsElsewhere(String),
    #[error("{name} cannot be {verb}, because {blocker}")]
    Blocked { name: String, verb: &'static str, blocker: Blocker },
}

/// The reason why a step must wait.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Blocker {
    #[error("{0}{hint}", hint = hint(.0))]
    Stop(StopError),
    #[error("this command holds the locks of only {held} of {voters} voters, so another one could stop a second voter")]
    FewLocks { held: usize, voters: usize },
    #[error("it has no data, and no quorum answers that it could join. If most data is lost, see disaster-recovery.md")]
    NoQuorum,
}

fn hint(error: &StopError) -> String {
    match error {
        StopError::NoAnswer(_) => ". If only ssh reaches the machines from here, pass --tunnel".to_owned(),
        StopError::OtherUnhealthy { name, .. } => format!(". Repair or remove that member, or pass --skip={name}"),
        StopError::QuorumLost { .. } => ". To accept that, pass --interrupt-quorum".to_owned(),
        StopError::SeveralClusters | StopError::NotAMember => String::new(),
    }
}

impl Step {
    pub(super) fn member(self) -> usize {
        match self {
            Self::Reload(member) | Self::Install(member) | Self::Activate(member) => member,
        }
    }
}

impl Activation {
    pub(super) fn verb(self) -> &'static str {
        if self == Self::Restart { "restarted" } else { "started" }
    }
}

/// Decides from all that is known at one moment.
#[derive(Clone, Copy)]
pub(super) struct Planner<'a> {
    pub(super) intent: &'a Intent,
    pub(super) record: Record,
    pub(super) members: &'a [MemberState],
    pub(super) survey: &'a Survey,
}

impl Planner<'_> {
    /// Returns the steps, in the order in which they are taken if nothing changes meanwhile.
    pub(super) fn plan(&self) -> Result<Plan, Refusal> {
        self.ensure_own_cluster()?;
        let is_bootstrap = self.intent.scope == Scope::Everything && self.is_bootstrap()?;

        let mut steps = Vec::new();
        for (index, member) in self.members.iter().enumerate().filter(|(_, member)| member.is_chosen) {
            if let Some(machine) = member.machine {
                steps.extend(self.steps_of(index, machine)?);
            }
        }
        steps.sort_by_key(|step| self.rank(*step));

        let plan = Plan { steps, is_bootstrap };
        self.ensure_feasible(&plan)?;
        Ok(plan)
    }

    pub(super) fn ensure_own_cluster(&self) -> Result<(), Refusal> {
        let expected = match (self.record, self.survey.cluster_ids.first()) {
            (Record::Cluster(id), _) | (_, Some(&(_, id))) => id,
            _ => return Ok(()),
        };
        match self.survey.cluster_ids.iter().find(|(_, id)| *id != expected) {
            Some((url, found)) => Err(Refusal::OtherCluster { url: url.clone(), found: *found, expected }),
            None => Ok(()),
        }
    }

    /// Returns whether there is no sign of a cluster. The machines that were not reached are not counted here.
    fn is_all_empty(&self) -> bool {
        let has_data = |member: &MemberState| member.machine.is_some_and(|machine| machine.has_data);
        self.survey.cluster_ids.is_empty() && !self.members.iter().any(has_data)
    }

    fn is_bootstrap(&self) -> Result<bool, Refusal> {
        let absent = self.members.iter().find(|member| member.machine.is_none() || !member.is_chosen);
        match (self.is_all_empty(), self.record, self.intent.may_bootstrap, absent) {
            (true, Record::Cluster(id), ..) => Err(Refusal::DataLost(id)),
            (true, _, false, _) => Err(Refusal::NoCluster),
            (true, _, true, Some(absent)) => Err(Refusal::PartialBootstrap(absent.name.clone())),
            (false, Record::Bootstrapping, false, _) => Err(Refusal::UnfinishedBootstrap),
            (true, _, true, None) | (false, Record::Bootstrapping, true, _) => Ok(true),
            (false, ..) => Ok(false),
        }
    }

    fn steps_of(&self, index: usize, machine: MachineState) -> Result<Vec<Step>, Refusal> {
        let reload = machine.has_live_changes.then_some(Step::Reload(index));
        let differs = machine.has_live_changes || machine.has_other_changes;
        match self.intent.scope {
            Scope::Certificates => return Ok(reload.into_iter().collect()),
            Scope::Files if machine.has_other_changes => return Ok(vec![Step::Install(index)]),
            Scope::Files => return Ok(reload.into_iter().collect()),
            Scope::Everything => self.ensure_belongs(&self.members[index], machine)?,
        }

        let needs_restart = machine.has_other_changes || machine.is_restart_due || self.intent.restarts_all;
        let is_left_out = self.survey.has_quorum() && self.survey.member(&self.members[index].name).is_none();
        Ok(match (machine.is_running, machine.has_data) {
            (true, true) => reload.into_iter().chain(needs_restart.then_some(Step::Activate(index))).collect(),
            // The member waits for its cluster already.
            (true, false) if !differs && !needs_restart && !is_left_out => Vec::new(),
            _ => vec![Step::Activate(index)],
        })
    }

    /// Refuses a machine that contradicts a member list which a quorum has confirmed.
    fn ensure_belongs(&self, member: &MemberState, machine: MachineState) -> Result<(), Refusal> {
        let listed = self.survey.member(&member.name);
        let has_url =
            self.survey.members.iter().flat_map(|listed| &listed.peer_urls).any(|url| member.peer_urls.contains(url));
        if machine.has_data && listed.is_none() && !has_url && self.survey.has_quorum() {
            return Err(Refusal::Removed(member.name.clone()));
        }
        if !machine.has_data && !machine.is_running && listed.is_some_and(|listed| listed.health == Health::Healthy) {
            return Err(Refusal::RunsElsewhere(member.name.clone()));
        }
        Ok(())
    }

    /// Refuses a plan with a step that no waiting and no earlier step can unblock.
    fn ensure_feasible(&self, plan: &Plan) -> Result<(), Refusal> {
        let activated = || plan.steps.iter().filter(|step| matches!(step, Step::Activate(_))).map(|step| step.member());
        let has_only_joins = activated().all(|member| self.activation(member) == Activation::Join);
        let has_only_restarts = activated().all(|member| self.activation(member) == Activation::Restart);

        for member in activated() {
            let Err(blocker) = self.may_activate(member) else { continue };
            let is_final = match &blocker {
                // After an interruption, the members may be in the middle of an election.
                Blocker::NoQuorum => has_only_joins && !plan.is_bootstrap && self.survey.members.is_empty(),
                Blocker::Stop(StopError::QuorumLost { .. }) | Blocker::FewLocks { .. } => has_only_restarts,
                Blocker::Stop(_) => false,
            };
            if is_final {
                let (name, verb) = (self.members[member].name.clone(), self.activation(member).verb());
                return Err(Refusal::Blocked { name, verb, blocker });
            }
        }
        Ok(())
    }

    pub(super) fn activation(&self, member: usize) -> Activation {
        let machine = self.members[member].machine.unwrap_or_default();
        match (machine.has_data, machine.is_running) {
            (true, true) => Activation::Restart,
            (true, false) => Activation::Start,
            _ if self.is_all_empty() && self.is_bootstrap() == Ok(true) => Activation::Bootstrap,
            _ => Activation::Join,
        }
    }

    /// The step with the lowest rank comes next. Whatever can restore a vote precedes the steps that take one away.
    pub(super) fn rank(&self, step: Step) -> u8 {
        let Step::Activate(member) = step else { return 0 };
        let listed = self.survey.member(&self.members[member].name);
        match (self.activation(member), listed.map(|listed| (listed.role, &listed.health))) {
            (Activation::Bootstrap | Activation::Start, _) => 1,
            (Activation::Join, _) if self.survey.has_quorum() => 2,
            (Activation::Restart, Some((_, Health::Leaderless))) => 3,
            (Activation::Restart, None | Some((_, Health::Failed(_)))) => 4,
            (Activation::Restart, Some((Role::Learner | Role::Replica, _))) => 5,
            (Activation::Restart, Some((Role::Follower, _))) => 6,
            (Activation::Restart, Some((Role::Leader, _))) => 7,
            (Activation::Join, _) => 8,
        }
    }

    /// Decides whether a member may be started or restarted now.
    pub(super) fn may_activate(&self, member: usize) -> Result<(), Blocker> {
        match self.activation(member) {
            Activation::Bootstrap | Activation::Start => Ok(()),
            Activation::Join if self.survey.has_quorum() => Ok(()),
            Activation::Join => Err(Blocker::NoQuorum),
            Activation::Restart => self.may_stop(&self.members[member].name),
        }
    }

    fn may_stop(&self, name: &str) -> Result<(), Blocker> {
        let Intent { skipped, may_interrupt_quorum, .. } = self.intent;
        let is_alone = self.members.iter().all(|other| other.name == name || skipped.contains(&other.name));
        match self.survey.may_stop(name, skipped) {
            Ok(()) | Err(StopError::QuorumLost { .. }) if *may_interrupt_quorum => return Ok(()),
            // A single member that clients cannot reach must be open to repair.
            Err(StopError::NoAnswer(_)) if *may_interrupt_quorum && is_alone => return Ok(()),
            verdict => verdict.map_err(Blocker::Stop)?,
        }

        // Two majorities overlap, so two commands never get this far at the same time.
        let is_locked = |name: &str| self.members.iter().any(|member| member.name == name && member.machine.is_some());
        let held = self.survey.voters().filter(|voter| is_locked(&voter.name)).count();
        let voters = self.survey.voters().count();
        let may_vote =
            self.survey.member(name).is_some_and(|own| own.role.is_voter() && own.health != Health::Leaderless);
        if may_vote && 2 * held <= voters { Err(Blocker::FewLocks { held, voters }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
