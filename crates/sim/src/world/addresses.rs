//! Simulates changes of members' peer addresses.
//!
//! In some seeds a member moves: the cluster learns its new address, and later its process restarts there. A member
//! that was down meanwhile knows only the old address, so the others must connect to it. This module stands in for the
//! peer connections, and uses the real [`quorate_consensus::addresses`].

use super::member::End;
use super::{Event, Phase, World};
use crate::plant::Plant;

impl World {
    /// Whether a member can connect to another: it has an address at which the other listens.
    pub(super) fn knows_way(&self, from: usize, to: usize) -> bool {
        if !self.moves {
            return true;
        }
        let process = self.machines[from].process.as_ref().expect("who sends runs");
        let ways = process.ways.get(&(to as u64 + 1));
        ways.is_some_and(|ways| ways.in_order(0).contains(&self.machines[to].address))
    }

    /// Updates a member's addresses of its peers, after a start or a membership change.
    pub(super) fn refresh_ways(&mut self, member: usize) {
        if !self.moves {
            return;
        }
        let process = self.machines[member].process.as_mut().expect("it runs");
        let table = process.reader.cluster().members();
        process.ways.retain(|id, _| !process.reader.cluster().is_removed(*id));
        for other in table {
            process.ways.entry(other.id).or_default().set(other.peer_ur_ls);
        }
    }

    /// Connects to the peers and announces this member's address. Runs on each tick.
    pub(super) fn greet_others(&mut self, member: usize) {
        if !self.moves || self.options.plant == Some(Plant::Strangers) {
            return;
        }
        let id = member as u64 + 1;
        let process = self.machines[member].process.as_ref().expect("it ticks");
        let own = process.reader.cluster().members().into_iter().find(|known| known.id == id);
        let mut urls = own.map(|own| own.peer_ur_ls).unwrap_or_default();
        // Its operator moved it, so it knows its place before the log tells it.
        urls.push(self.machines[member].address.clone());
        for other in 0..self.machines.len() {
            if other != member && self.knows_way(member, other) && self.net.reaches(member, other) {
                let machine = &mut self.machines[other];
                if let Some(process) = machine.process.as_mut().filter(|_| machine.paused.is_none())
                    && !process.reader.cluster().is_removed(id)
                {
                    process.ways.entry(id).or_default().hear(urls.iter().cloned());
                }
            }
        }
    }

    /// A process that listens where the cluster does not expect it is stopped, and started where it does.
    pub(super) fn follow_address(&mut self, member: usize) {
        let expected = self.log.members().url(member as u64 + 1);
        if self.moves && expected.is_some_and(|url| url != self.machines[member].address) {
            self.end(member, End::Stopped);
        }
    }

    /// Restarts all moved members at their new addresses: after a delay, or at once if the faults are over.
    pub(super) fn follow_addresses(&mut self) {
        for member in 0..self.machines.len() {
            let after_us = match self.phase {
                Phase::Chaos => self.operator_random.duration_us(self.scenario.down_us),
                _ => 100,
            };
            self.after(after_us, Event::Move { member });
        }
    }

    /// A process starts where the cluster expects it.
    pub(super) fn listen(&mut self, member: usize) {
        if let Some(url) = self.log.members().url(member as u64 + 1) {
            url.clone_into(&mut self.machines[member].address);
        }
    }
}
