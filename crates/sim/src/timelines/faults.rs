//! Draws what happens next: a disaster, a clone, a change of the network or of the backup, or a recovery.

use super::World;
use super::destination::Access;
use super::machine::{Machine, Zone};
use super::serving::set_series;
use quorate_proto::quoratepb::BackupSeries;
use quorate_recovery_rules::fence_notice;

const ZONES: [Zone; 3] = [Zone::First, Zone::Second, Zone::Staging];

impl World {
    pub(super) fn act(&mut self) {
        let victims = self.draw_victims();
        let labels = Vec::from_iter(victims.iter().map(|&index| self.machines[index].label())).join(" ");
        let what = match self.random.weighted(&[3, 4, 2, 2, 2, 2, 3, 2, 3, 8]) {
            0 => self.change(&victims, "killed", |machine| machine.process = None),
            1 => {
                self.start_all(|machine| machine.zone != Zone::Staging);
                victims.iter().for_each(|&index| self.restart(index));
                "all run; restarted"
            }
            2 => {
                self.change(&victims, "", |machine| (machine.disk, machine.kept) = (None, None));
                victims.iter().for_each(|&index| self.restart(index));
                "lost their disks"
            }
            3 => self.change(&victims, "disk snapshots", |machine| machine.snapshot = machine.disk.clone()),
            4 => {
                self.checker.clear_pending_fences();
                self.change(&victims, "", |machine| machine.disk = machine.snapshot.clone().or(machine.disk.take()));
                victims.iter().for_each(|&index| self.restart(index));
                "rolled back"
            }
            5 => return self.toggle_link(),
            6 => return self.change_access(),
            7 => return self.toggle_backup(),
            8 => return self.clone_for_staging(),
            _ => return self.run_recover(),
        };
        self.trace_event(format!("{what}: {labels}"));
    }

    /// Draws a site, most of the first one, or any machine of the two.
    fn draw_victims(&mut self) -> Vec<usize> {
        match self.random.below(6) {
            0 | 1 => vec![0, 1, 2],
            2 => vec![3, 4],
            3 | 4 => vec![1, 2],
            _ => vec![self.random.below(5) as usize],
        }
    }

    fn change(&mut self, victims: &[usize], what: &'static str, change: impl Fn(&mut Machine)) -> &'static str {
        victims.iter().for_each(|&index| change(&mut self.machines[index]));
        what
    }

    fn toggle_link(&mut self) {
        self.is_linked = !self.is_linked;
        self.trace_event(format!("linked: {}", self.is_linked));
    }

    fn change_access(&mut self) {
        let zone = *self.random.pick(&ZONES);
        let faults = [Access::ReadOnly, Access::ReadOnly, Access::Unreadable, Access::Hung, Access::None];
        let access = if self.random.coin() { Access::Full } else { *self.random.pick(&faults) };
        self.destination.access[zone as usize] = access;
        self.trace_event(format!("access of {zone:?}: {access:?}"));
    }

    /// `ctl backup stop` or `start`, at a serving member outside staging.
    fn toggle_backup(&mut self) {
        let serving = (0..5).find_map(|index| Some((index, self.machines[index].serving()?.clone())));
        let Some((index, mut data)) = serving else { return };
        let (zone, series) = (self.machines[index].zone, data.series());
        self.checker.clear_pending_fences();

        if series.series_id != 0 {
            self.destination.upload(zone, &data, self.now_s, true);
            set_series(&mut data, BackupSeries { series_id: 0, ..series });
        } else if self.destination.can_write(zone) {
            fence_notice::withdraw(self.destination.open(zone).expect("it can write"), data.timeline().id)
                .expect("it can write");
            self.start_backup(&mut data, series.flag_url);
        }
        self.trace_event(format!("backup runs: {}", data.series().series_id != 0));
        self.machines[index].disk = Some(data);
    }

    /// Sets staging up again, with the disk of a member that is no quorum by itself, or with none. Its log then advises a recovery.
    fn clone_for_staging(&mut self) {
        let source = self.random.below(3) as usize;
        let disk =
            self.machines[source].disk.clone().filter(|disk| disk.voters().count() > 1 && self.random.permille(800));
        for machine in &mut self.machines[5..] {
            (machine.disk, machine.kept, machine.process) = (None, None, None);
        }

        self.trace_event(format!("staging is made of m{}, with data: {}", source + 1, disk.is_some()));
        self.machines[5 + source].disk = disk;
        self.restart(5 + source);
        self.advance(2);
        self.run_recover_on(5 + source);
    }
}
