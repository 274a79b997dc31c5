//! Draws what happens next: a fault, or a step of a runbook, careless ones included.

use super::{Plant, Process, World, configured};
use quorate_proto::etcdserverpb::Member;
use quorate_recovery_rules::start::InitialClusterState;
use quorate_store::meta::admissions::Admission;

impl World {
    pub(super) fn act(&mut self) {
        let index = self.random.below(self.machines.len() as u64) as usize;
        let what = match self.random.weighted(&[6, 3, 3, 2, 3, 1, 2, 1, 2, 1, 1, 1]) {
            0 => self.start_all(),
            1 => self.restart(index, "restarts"),
            2 => {
                self.machines[index].process = Process::Off;
                "is killed"
            }
            3 => self.toggle_hang(index),
            4 => {
                self.machines[index].disk = None;
                self.restart(index, "is wiped")
            }
            5 => self.wipe_all_but(index),
            6 => self.remove(index),
            7 => self.allow(index),
            8 => self.add(index),
            9 => self.force(index),
            10 => self.set_flag_by_mistake(index),
            _ => {
                self.machines[index].has_force_flag = false;
                "has no --force-new-cluster"
            }
        };
        self.trace(format!("m{index} {what}"));
    }

    fn restart(&mut self, index: usize, what: &'static str) -> &'static str {
        self.start(index);
        what
    }

    fn start_all(&mut self) -> &'static str {
        for index in 0..self.machines.len() {
            if matches!(self.machines[index].process, Process::Off) {
                self.start(index);
            }
        }
        "and all others are started"
    }

    fn toggle_hang(&mut self, index: usize) -> &'static str {
        let process = &mut self.machines[index].process;
        match process {
            Process::Running => *process = Process::Hung,
            Process::Hung => *process = Process::Running,
            Process::Off | Process::Starting(_) => {}
        }
        "hangs or wakes"
    }

    fn wipe_all_but(&mut self, survivor: usize) -> &'static str {
        for index in (0..self.machines.len()).filter(|&index| index != survivor) {
            self.machines[index].disk = None;
            self.start(index);
        }
        "alone keeps its disk"
    }

    fn remove(&mut self, index: usize) -> &'static str {
        self.change_clusters(|world, data| {
            let before = data.members.clone();
            if before.len() > 1 && before.iter().any(|member| member.name == configured(index).name) {
                data.members.retain(|member| member.name != configured(index).name);
                if world.plant != Some(Plant::ForgetRemoved) {
                    data.admissions.note_change(None, &before, &data.members);
                }
                world.removed.insert((data.timeline, index));
                world.machines[index].process = Process::Off;
            }
        });
        "is removed"
    }

    fn allow(&mut self, index: usize) -> &'static str {
        self.change_clusters(|world, data| {
            data.admissions.set(&configured(index).name, Admission::Allowed);
            world.removed.remove(&(data.timeline, index));
        });
        "is allowed"
    }

    /// `member add`, and a start without data.
    fn add(&mut self, index: usize) -> &'static str {
        let mut is_added = false;
        self.change_clusters(|world, data| {
            if data.members.iter().all(|member| member.peer_urls != configured(index).peer_urls) {
                data.members.push(Member { id: world.random.bits(), name: String::new(), ..configured(index) });
                world.removed.remove(&(data.timeline, index));
                is_added = true;
            }
        });
        if !is_added {
            return "is not added";
        }

        let machine = &mut self.machines[index];
        machine.disk = None;
        if machine.state == InitialClusterState::New {
            machine.state = InitialClusterState::Existing;
        }
        self.restart(index, "is added")
    }

    /// The flag reaches one member of a cluster of which all members run.
    fn set_flag_by_mistake(&mut self, index: usize) -> &'static str {
        let all = self.machines.len();
        if all < 3 || (0..all).all(|leader| self.quorum_of(leader).is_none_or(|group| group.len() < all)) {
            return "keeps its flags";
        }
        self.machines[index].has_force_flag = true;
        self.start(index);
        self.go_on_starting(index);
        "gets --force-new-cluster by mistake"
    }

    /// The operator stops the others and wipes them, and leaves the flag in the configuration.
    fn force(&mut self, survivor: usize) -> &'static str {
        if self.machines[survivor].disk.is_none() {
            return "has nothing to force";
        }
        for (index, machine) in self.machines.iter_mut().enumerate() {
            machine.process = Process::Off;
            machine.disk.take_if(|_| index != survivor);
        }
        (self.machines[survivor].has_force_flag, self.machines[survivor].is_force_ordered) = (true, true);
        self.start(survivor);
        self.go_on_starting(survivor);
        "is forced"
    }
}
