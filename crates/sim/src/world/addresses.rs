//! Simulates changes of members' peer addresses.
//!
//! In some seeds a member moves: the cluster learns its new address, and later its process restarts there. A member
//! that was down meanwhile knows only the old address, so the others must connect to it. This module stands in for the
//! peer connections, and uses the real [`quorate_consensus::addresses`].

use super::member::StopReason;
use super::{Event, Phase, World};
use crate::plant::Plant;

impl World {
    /// Whether a member can connect to another: it has an address at which the other listens.
    pub(super) fn knows_address(&self, from: usize, to: usize) -> bool {
        if !self.moves {
            return true;
        }
        let process = self.machines[from].process.as_ref().expect("who sends runs");
        let peer_addresses = process.peer_addresses.get(&(to as u64 + 1));
        peer_addresses.is_some_and(|peer_addresses| peer_addresses.in_order(0).contains(&self.machines[to].address))
    }

    /// Updates a member's addresses of its peers, after a start or a membership change.
    pub(super) fn refresh_addresses(&mut self, member: usize) {
        if !self.moves {
            return;
        }
        let process = self.machines[member].process.as_mut().expect("it runs");
        let table = process.reader.cluster().members();
        process.peer_addresses.retain(|id, _| !process.reader.cluster().is_removed(*id));
        for other in table {
            process.peer_addresses.entry(other.id).or_default().set(other.peer_urls);
        }
    }

    /// Connects to the peers and announces this member's address. Runs on each tick.
    pub(super) fn announce_address(&mut self, member: usize) {
        if !self.moves || self.options.plant == Some(Plant::Strangers) {
            return;
        }
        let id = member as u64 + 1;
        let process = self.machines[member].process.as_ref().expect("it ticks");
        let own = process.reader.cluster().members().into_iter().find(|known| known.id == id);
        let mut urls = own.map(|own| own.peer_urls).unwrap_or_default();
        // The member knows its new address from its own flags, before the log tells it.
        urls.push(self.machines[member].address.clone());
        for other in 0..self.machines.len() {
            if other != member && self.knows_address(member, other) && self.net.reaches(member, other) {
                let machine = &mut self.machines[other];
                if let Some(process) = machine.process.as_mut().filter(|_| machine.paused.is_none())
                    && !process.reader.cluster().is_removed(id)
                {
                    process.peer_addresses.entry(id).or_default().set_advertised(urls.iter().cloned());
                }
            }
        }
    }

    /// Stops a process whose address differs from the member list, so that it restarts at the listed address.
    pub(super) fn restart_if_moved(&mut self, member: usize) {
        let expected = self.log.members().url(member as u64 + 1);
        if self.moves && expected.is_some_and(|url| url != self.machines[member].address) {
            self.stop_process(member, StopReason::Stopped);
        }
    }

    /// Restarts all moved members at their new addresses: after a delay, or at once if the faults are over.
    pub(super) fn schedule_moves(&mut self) {
        for member in 0..self.machines.len() {
            let after_us = match self.phase {
                Phase::Chaos => self.operator_random.duration_us(self.scenario.down_us),
                _ => 100,
            };
            self.schedule_after(after_us, Event::Move { member });
        }
    }

    /// Sets a starting member's address to the one in the member list.
    pub(super) fn use_listed_address(&mut self, member: usize) {
        if let Some(url) = self.log.members().url(member as u64 + 1) {
            url.clone_into(&mut self.machines[member].address);
        }
    }
}
