//! Runs the planner on every state of three machines, against a model of the cluster.

use super::*;
use quorate_cli_common::survey::Member;

const CLUSTER_ID: u64 = 7;

/// A machine of the model. The cluster lists all three members as voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Node {
    state: MachineState,
    /// Whether ssh reaches it. If not, the operator skips it.
    is_reachable: bool,
    /// Whether its client port answers. Its member votes either way.
    answers: bool,
}

impl Node {
    fn all() -> Vec<Self> {
        let node = |bits: u8| {
            let [is_running, has_data, has_live_changes, has_other_changes, is_reachable, answers] =
                std::array::from_fn(|bit| bits >> bit & 1 == 1);
            let state =
                MachineState { is_running, has_data, has_live_changes, has_other_changes, is_restart_due: false };
            Self { state, is_reachable, answers }
        };
        // A certificate that differs together with other files adds no case.
        (0..64).map(node).filter(|node| !(node.state.has_live_changes && node.state.has_other_changes)).collect()
    }

    fn votes(&self) -> bool {
        self.state.is_running && self.state.has_data
    }
}

fn has_quorum(nodes: &[Node]) -> bool {
    2 * nodes.iter().filter(|node| node.votes()).count() > nodes.len()
}

/// Returns what the command sees of the model, whose leader is the first member that votes.
fn observe(nodes: &[Node]) -> (Vec<MemberState>, Survey) {
    let name = |index: usize| format!("m{index}");
    let leader = nodes.iter().position(Node::votes).filter(|_| has_quorum(nodes));
    let mut survey = Survey::default();
    let mut members = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let health = match node.votes() && node.answers {
            true if leader.is_some() => Health::Healthy,
            true => Health::Leaderless,
            false => Health::Failed(String::new()),
        };
        if node.votes() && node.answers {
            survey.cluster_ids.push((name(index), CLUSTER_ID));
        }
        let role = if leader == Some(index) { Role::Leader } else { Role::Follower };
        survey.members.push(Member { id: index as u64, name: name(index), role, health, ..Member::default() });
        let machine = node.is_reachable.then_some(node.state);
        members.push(MemberState { name: name(index), peer_urls: Vec::new(), is_chosen: node.is_reachable, machine });
    }

    if survey.cluster_ids.is_empty() {
        survey.members.clear();
    }
    (members, survey)
}

fn intent_for(nodes: &[Node]) -> Intent {
    let skipped = (0..nodes.len()).filter(|&index| !nodes[index].is_reachable).map(|index| format!("m{index}"));
    Intent { skipped: skipped.collect(), ..Intent::default() }
}

/// Takes the steps as the command does, until one is blocked. Returns those that were taken, or `None` after a refusal.
fn deploy(nodes: &mut [Node], intent: &Intent, record: Record) -> Option<Vec<Step>> {
    let (members, survey) = observe(nodes);
    let mut remaining = Planner { intent, record, members: &members, survey: &survey }.plan().ok()?.steps;
    let (start, mut taken) = (nodes.to_vec(), Vec::new());
    loop {
        let (members, survey) = observe(nodes);
        let planner = Planner { intent, record, members: &members, survey: &survey };
        remaining.sort_by_key(|step| planner.rank(*step));
        let Some(&step) = remaining.first() else { return Some(taken) };
        let index = step.member();
        assert!(nodes[index].is_reachable);

        if let Step::Activate(_) = step {
            if planner.may_activate(index).is_err() {
                return Some(taken);
            }
            let had_quorum = has_quorum(nodes);
            if nodes[index].state.has_data {
                nodes[index].state.is_running = false;
                assert!(has_quorum(nodes) || !had_quorum, "{step:?} takes the quorum of {start:?}");
            } else if !had_quorum {
                let is_new = nodes.iter().all(|node| node.is_reachable && !node.state.has_data);
                assert!(
                    is_new && intent.may_bootstrap && record != Record::Cluster(CLUSTER_ID),
                    "{start:?} is bootstrapped"
                );
            }
            let has_data = nodes[index].state.has_data || had_quorum;
            nodes[index].state = MachineState { is_running: true, has_data, ..MachineState::default() };
        }
        nodes[index].state.has_live_changes = false;
        taken.push(remaining.remove(0));
    }
}

fn all_clusters() -> impl Iterator<Item = [Node; 3]> {
    let nodes = Node::all();
    let count = nodes.len();
    (0..count.pow(3)).map(move |code| [code % count, code / count % count, code / count / count].map(|at| nodes[at]))
}

#[test]
fn no_state_loses_its_quorum_or_is_bootstrapped_without_an_order() {
    let mut steps = 0;
    for nodes in all_clusters() {
        for (may_bootstrap, record) in
            [(false, Record::Nothing), (true, Record::Nothing), (true, Record::Cluster(CLUSTER_ID))]
        {
            let intent = Intent { may_bootstrap, ..intent_for(&nodes) };
            steps += deploy(&mut nodes.clone(), &intent, record).unwrap_or_default().len();
        }
    }
    assert!(steps > 100_000, "only {steps} steps were taken");
}

#[test]
fn a_cluster_with_most_of_its_data_converges_and_a_second_run_changes_nothing() {
    let record = Record::Cluster(CLUSTER_ID);
    for mut nodes in all_clusters().filter(|nodes| nodes.iter().all(|node| node.is_reachable && node.answers)) {
        // A member that runs without data joins by itself, which the model does not show.
        let is_waiting = |node: &Node| node.state.is_running && !node.state.has_data;
        if nodes.iter().filter(|node| node.state.has_data).count() < 2 || nodes.iter().any(is_waiting) {
            continue;
        }

        let start = nodes;
        deploy(&mut nodes, &Intent::default(), record);
        let settled = MachineState { is_running: true, has_data: true, ..MachineState::default() };
        assert_eq!(nodes.map(|node| node.state), [settled; 3], "from {start:?}");
        assert_eq!(deploy(&mut nodes, &Intent::default(), record), Some(Vec::new()));
    }
}

fn healthy(state: MachineState) -> Node {
    Node { state: MachineState { is_running: true, has_data: true, ..state }, is_reachable: true, answers: true }
}

fn changed() -> Node {
    healthy(MachineState { has_other_changes: true, ..MachineState::default() })
}

fn plan(nodes: &[Node], intent: &Intent, record: Record) -> Result<Plan, Refusal> {
    let (members, survey) = observe(nodes);
    Planner { intent, record, members: &members, survey: &survey }.plan()
}

#[test]
fn certificates_need_no_restart_and_the_leader_is_last() {
    let renewed = healthy(MachineState { has_live_changes: true, ..MachineState::default() });
    let interrupted = healthy(MachineState { is_restart_due: true, ..MachineState::default() });
    let steps = plan(&[changed(), renewed, interrupted], &Intent::default(), Record::Nothing).unwrap().steps;
    assert_eq!(steps, [Step::Reload(1), Step::Activate(2), Step::Activate(0)]);
}

#[test]
fn a_small_cluster_restarts_only_if_the_operator_accepts_the_interruption() {
    for nodes in [&[changed()][..], &[changed(); 2]] {
        let refusal = plan(nodes, &Intent::default(), Record::Nothing).unwrap_err().to_string();
        assert!(refusal.contains("--interrupt-quorum"), "{refusal}");
        let intent = Intent { may_interrupt_quorum: true, ..Intent::default() };
        assert_eq!(plan(nodes, &intent, Record::Nothing).unwrap().steps.len(), nodes.len());
    }
}

#[test]
fn two_operators_cannot_each_stop_a_voter() {
    let out_of_reach = Node { is_reachable: false, ..changed() };
    let nodes = [changed(), out_of_reach, out_of_reach];
    let refusal = plan(&nodes, &intent_for(&nodes), Record::Nothing).unwrap_err();
    assert!(matches!(refusal, Refusal::Blocked { blocker: Blocker::FewLocks { held: 1, voters: 3 }, .. }), "{refusal}");
}

#[test]
fn the_flag_for_a_bootstrap_leaves_a_cluster_alone_that_it_did_not_begin() {
    let (nodes, intent) = ([healthy(MachineState::default()); 3], Intent { may_bootstrap: true, ..Intent::default() });
    assert_eq!(plan(&nodes, &intent, Record::Nothing), Ok(Plan::default()));
    assert!(plan(&nodes, &intent, Record::Bootstrapping).unwrap().is_bootstrap);
    assert_eq!(plan(&nodes, &Intent::default(), Record::Bootstrapping), Err(Refusal::UnfinishedBootstrap));
    assert!(matches!(plan(&nodes, &intent, Record::Cluster(8)), Err(Refusal::OtherCluster { found: CLUSTER_ID, .. })));
}

#[test]
fn a_removed_member_is_not_started_again() {
    let (members, mut survey) = observe(&[changed(); 3]);
    survey.members.pop();
    let planner = Planner { intent: &Intent::default(), record: Record::Nothing, members: &members, survey: &survey };
    assert_eq!(planner.plan(), Err(Refusal::Removed("m2".to_owned())));
}
