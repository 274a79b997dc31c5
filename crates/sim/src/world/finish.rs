//! Ends a run: waits until the members have converged, and then runs the checkers.

use super::limits::VERSION;
use super::locks::LOCK;
use super::{Audit, Event, Machine, Phase, World};
use crate::check::watch::WatchTrack;
use crate::check::{access, durable, lease, linear, lock, watch};
use crate::history::Violation;
use bytes::Bytes;
use quorate_consensus::EXPIRY_MARGIN_MS;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb;
use quorate_store::error::Error;
use quorate_store::kv::range::KeyRange;
use quorate_store::watch::{Delivery, StreamLimits, WatchSpec};
use std::sync::Arc;

/// The most polls of the watch stream that reads a member's history at the end.
const AUDIT_TURNS_MAX: usize = 100_000;

impl World {
    /// Ends the run if the cluster has converged. It is called repeatedly after the faults.
    pub(super) fn settle(&mut self) {
        let quiet = self.live_check.all_served()
            && self.open_calls.is_empty()
            && self.converged()
            && self.watchers_idle()
            && (!self.options.integrity || self.are_stores_intact())
            && self.log.model().leases().is_empty()
            && !self.log.members().is_joint()
            && self.have_all_rejoined()
            && self.have_limits_settled();
        if !self.advance_lasting_faults(quiet) && (quiet || self.now_us >= self.settle_deadline_us()) {
            self.phase = Phase::Over;
        } else {
            self.schedule_after(super::SETTLE_POLL_US, Event::Settle);
        }
    }

    /// Returns whether the NOSPACE alarm and the cluster version have settled. This is not required while a member is down,
    /// because that member reports no version.
    fn have_limits_settled(&self) -> bool {
        !self.options.admin || !self.are_all_running() || self.limits_check.check_settled(&self.log, VERSION).is_ok()
    }

    /// How much later than its time a lease may end in a healthy cluster, us.
    fn lease_late_us_max(&self) -> u64 {
        self.scenario.recovery_us_max() + EXPIRY_MARGIN_MS * 1_000
    }

    fn settle_deadline_us(&self) -> u64 {
        // By the deadline, every member must serve and the longest lease must have expired.
        let ttl_s_max = self.log.model().leases().values().map(|lease| lease.ttl_s).max();
        let leases_us = ttl_s_max.map_or(0, |ttl_s| {
            let ttl_us = ttl_s as u64 * 1_000_000;
            ttl_us + ttl_us / 1_000_000 * self.scenario.drift_ppm + self.lease_late_us_max()
        });
        // Members without data join one after the other.
        let recovery_us = self.scenario.recovery_us_max() * (1 + self.joiners.len() as u64);
        self.healed_us + recovery_us.max(leases_us) + 100_000
    }

    /// Returns whether all members that can run are running, and have applied the whole log.
    fn converged(&self) -> bool {
        let last_index = self.log.last_index();
        let members = self.machines.iter().enumerate().filter(|(member, _)| self.is_member(*member));
        members.map(|(_, machine)| machine).filter(|machine| !machine.is_permanently_down).all(|machine| {
            machine.process.as_ref().is_some_and(|process| {
                process.reader.applied_index() == last_index && process.node.status().last_index <= last_index
            })
        })
    }

    /// Runs the checkers.
    pub(super) fn run_checkers(&mut self) {
        if self.violation.is_some() {
            return;
        }
        let expired =
            |event: &&crate::check::log::LeaseEvent| matches!(event.step, crate::model::LeaseStep::Expired(_));
        self.counts.leases_expired = self.log.lease_events().iter().filter(expired).count() as u64;
        if let Err(violation) = self.check_all() {
            self.report_violation(violation);
        }
    }

    fn check_all(&mut self) -> Result<(), Violation> {
        linear::check(&self.log, &self.calls)?;
        lock::check(&self.log, &self.calls, LOCK, &self.locks.tenures, &self.locks.writes)?;
        let must_be_live = self.must_be_live();
        let bounds = lease::LeaseBounds {
            drift_ppm: self.scenario.drift_ppm,
            healthy_since_us: if must_be_live { self.healed_us } else { self.now_us },
            late_us_max: self.lease_late_us_max(),
            ended_us: self.now_us,
        };
        lease::check(self.log.lease_events(), &self.calls, bounds)?;
        if must_be_live {
            self.live_check.check(self.converged(), self.scenario.recovery_us_max())?;
            if self.log.members().is_joint() {
                return Err(Violation::new("members", "a replacement has begun and never came to its end"));
            }
        }
        if !self.have_all_rejoined() {
            return Err(Violation::new("members", "a member that lost its directory has not got its vote back"));
        }
        // A watcher gets a corruption error for an unreadable record, so its events may be incomplete.
        let is_readable = |machine: &Machine| {
            machine.process.as_ref().is_none_or(|process| process.reader.health().corrupt_reason().is_none())
        };
        let complete = must_be_live && self.machines.iter().all(is_readable);
        for client in &self.watch_clients {
            for track in client.tracks() {
                watch::check(&self.log, &WatchTrack { complete, ..track.clone() })?;
            }
        }
        access::check(&self.log, &self.calls)?;
        if self.options.admin {
            self.limits_check.check(&self.log, &self.calls, self.now_us)?;
            if must_be_live && self.are_all_running() {
                self.limits_check.check_settled(&self.log, VERSION)?;
            }
        }
        let audits: Vec<Audit> = (0..self.machines.len())
            .filter(|member| self.is_member(*member))
            .filter_map(|member| self.audit(member))
            .collect();
        durable::check(&self.log, &self.calls, if must_be_live { &audits } else { &[] })?;
        if self.options.backup { self.check_backup() } else { Ok(()) }
    }

    /// Returns whether the cluster must be live. It need not be if it has lost its quorum for good, or if the operator has left
    /// only the member with corrupt files and members without data.
    fn must_be_live(&self) -> bool {
        self.has_quorum() && (!self.options.rot || self.has_intact_member())
    }

    /// Whether those voters that can run are a quorum, in both halves of a replacement that has begun.
    fn has_quorum(&self) -> bool {
        let is_quorum = |voters: &[u64]| {
            let running = voters.iter().filter(|id| !self.machines[**id as usize - 1].is_permanently_down).count();
            voters.is_empty() || 2 * running > voters.len()
        };
        let conf_state = self.log.members().conf_state();
        is_quorum(&conf_state.voters) && is_quorum(&conf_state.voters_outgoing)
    }

    /// Returns whether some member has data and can read all of its records.
    fn has_intact_member(&self) -> bool {
        let members = self.machines.iter().enumerate().filter(|(member, _)| self.is_member(*member));
        let mut processes = members.filter_map(|(_, machine)| machine.process.as_ref());
        processes.any(|process| !process.is_broken() && process.reader.applied_index() > 0)
    }

    /// Reads a member's state through the client interfaces. Returns `None` if the member is down or reports corrupt files.
    fn audit(&self, member: usize) -> Option<Audit> {
        let process = self.machines[member].process.as_ref()?;
        let reader = &process.reader;
        let everything = RangeRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            ..RangeRequest::default()
        };
        let range = reader.range(&everything).and_then(|reply| Ok((reply.revision, reply.items.decode()?)));
        let (revision, records) = match range {
            Ok(range) => range,
            Err(Error::Corrupt) if self.options.rot => return None,
            Err(error) => panic!("a range of everything cannot fail: {error}"),
        };
        let leases =
            reader.leases().list().into_iter().map(|(id, ttl_s)| (id, ttl_s, reader.leases().keys(id))).collect();
        let events = self.history_of(member);
        if events.is_none() && self.options.rot {
            return None;
        }
        let hash = match reader.hash_kv(0) {
            Ok(hash) => (hash.hash, hash.compact_revision),
            Err(Error::Corrupt) if self.options.rot => return None,
            Err(error) => panic!("a hash of everything cannot fail: {error}"),
        };
        Some(Audit {
            hash,
            member: member as u64 + 1,
            applied_index: reader.applied_index(),
            revision,
            records,
            leases,
            events,
        })
    }

    fn history_of(&self, member: usize) -> Option<Vec<mvccpb::Event>> {
        let process = self.machines[member].process.as_ref()?;
        let limits = StreamLimits { queue_bytes_max: 1 << 20, watchers_max: 1 };
        if process.reader.revision() == self.log.model().compact_revision() {
            // Everything is compacted: a watcher would only wait.
            return Some(Vec::new());
        }
        let stream = process.reader.watch_hub().open_stream(limits, Arc::new(|| {}));
        let spec = WatchSpec {
            watch_id: 0,
            range: KeyRange::all(),
            start_revision: self.log.model().compact_revision() + 1,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            progress_notify: false,
        };
        stream.create(spec).ok()?;
        let mut history = Vec::new();
        if stream.request_progress().is_some() {
            return Some(history);
        }
        for _ in 0..AUDIT_TURNS_MAX {
            for delivery in stream.next(1 << 20) {
                match delivery {
                    Delivery::Events { events, .. } => {
                        for event in events {
                            history.push(mvccpb::Event::decode(event).ok()?);
                        }
                    }
                    Delivery::Progress { .. } => return Some(history),
                    Delivery::WatcherProgress { .. } => {}
                    Delivery::Compacted { .. } | Delivery::Unreadable { .. } => return None,
                }
            }
        }
        None
    }
}
