//! A member's side of `quorate recover`, whether it runs or waits to join. The peer port has checked the caller.
//!
//! Invariant: a member that knows a leader takes no step that changes its data directory, unless the operator has named its
//! cluster in `--fence`.

use super::error::StepError;
use super::source;
use parking_lot::Mutex;
use quorate_datadir::switch::{self, Keep};
use quorate_go_compat::Timestamp;
use quorate_go_compat::urls::parse as parse_url;
use quorate_kubernetes::keys::is_event;
use quorate_member::peer::RecoveryService;
use quorate_member::{CallError, Lag, MemberHandle};
use quorate_net::thread::spawn_low_priority;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::recovery_request::Step;
use quorate_proto::quoratepb::{
    BackupSeries, DataSummary, MemberChange, RecoveryJob, RecoveryPlan, RecoveryReply, RecoveryRequest,
};
use quorate_recovery_rules::DRILL_ADVICE;
use quorate_recovery_rules::member_report::{applied_index_of, fence_id};
use quorate_server_config::Config;
use quorate_store::error::Error;
use quorate_store::lock_pause::longest_ttls;
use quorate_telemetry::logging::FATAL;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Semaphore;

const ADVICE: &str =
    "If most members or their data are gone for good, run `quorate recover` (docs/disaster-recovery.md)";

/// A job that its command has not polled for this long may be replaced by another.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);
/// The delay before a restart, in which the reply to the last step is sent.
const RESTART_PAUSE: Duration = Duration::from_millis(100);
/// When a member without a leader first logs its advice, and the interval at which it repeats it.
const ADVICE_PAUSES: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(60));

pub struct RecoveryHandler {
    config: Config,
    state: Mutex<State>,
    /// One backup is inspected at a time.
    inspecting: Arc<Semaphore>,
}

#[derive(Default)]
struct State {
    leaderless_since: Option<Instant>,
    job: Option<Job>,
    is_switching: bool,
}

struct Job {
    report: RecoveryJob,
    polled_at: Instant,
    /// The last index of this member's log when the job began. The switch is refused if it has changed, unless this is `None`.
    last_index: Option<u64>,
}

impl Job {
    fn is_running(&self) -> bool {
        !self.report.is_ready && self.report.failure.is_empty()
    }
}

impl RecoveryHandler {
    pub fn new(config: &Config) -> Arc<Self> {
        let state = Mutex::new(State { leaderless_since: Some(Instant::now()), ..State::default() });
        Arc::new(Self { config: config.clone(), state, inspecting: Arc::new(Semaphore::new(1)) })
    }

    /// Tracks for how long a running member has had no leader, and recommends `quorate recover` in its log. Never returns.
    pub async fn monitor_leader(self: Arc<Self>, handle: MemberHandle) {
        // The start may have taken long, for example with an import.
        let starting = self.state.lock().leaderless_since.map_or(Duration::ZERO, |since| since.elapsed());
        let mut advice_due = starting + ADVICE_PAUSES.0;
        let mut leader_changes = 0;
        loop {
            let (status, now) = (handle.status(), Instant::now());
            let has_had_leader = std::mem::replace(&mut leader_changes, status.leader_changes) != status.leader_changes;
            let leaderless = {
                let since = &mut self.state.lock().leaderless_since;
                *since = (status.leader == 0).then(|| since.filter(|_| !has_had_leader).unwrap_or(now));
                since.map_or(Duration::ZERO, |since| now - since)
            };

            if leaderless.is_zero() || status.is_superseded {
                advice_due = ADVICE_PAUSES.0;
            } else if leaderless >= advice_due {
                advice_due += ADVICE_PAUSES.1;
                tracing::warn!(
                    seconds = leaderless.as_secs(),
                    "this member has no leader: start the other members. {ADVICE}. {DRILL_ADVICE}"
                );
            }
            quorate_net::ticker::tick(Duration::from_secs(1)).await;
        }
    }

    /// The peer port's service of a running member.
    pub fn service(self: Arc<Self>, handle: MemberHandle, lag: Arc<Lag>) -> RecoveryService {
        Arc::new(move |request| {
            let (handler, handle, confirmed) = (self.clone(), handle.clone(), lag.confirmed());
            Box::pin(async move {
                let confirmed_unix_s =
                    confirmed.map_or(0, |at| source::now_s() - at.elapsed().as_secs().cast_signed() - 1);
                let mut reply = handler.answer(request, Some(&handle), handle.reader().cluster().members()).await;
                reply.data_summary.iter_mut().for_each(|data_summary| data_summary.confirmed_unix_s = confirmed_unix_s);
                reply
            })
        })
    }

    /// Answers a request. `handle` is `None` while the member waits to join. `members` are the members that it knows of.
    pub async fn answer(
        self: &Arc<Self>,
        request: RecoveryRequest,
        handle: Option<&MemberHandle>,
        members: Vec<Member>,
    ) -> RecoveryReply {
        let mut reply = self.describe(handle, members);
        let last_index = reply.data_summary.as_ref().map_or(0, |data_summary| data_summary.index);
        // The store of a cluster with a clone may have been repaired from that clone, and then the log proves nothing.
        let applied_index =
            reply.data_summary.as_ref().filter(|_| !handle.is_some_and(has_clone)).map_or(0, applied_index_of);
        let own_id = |data_summary: &DataSummary| {
            fence_id(data_summary.timeline.map_or(0, |timeline| timeline.id), data_summary.cluster_id)
        };
        let may_be_stopped =
            reply.data_summary.as_ref().is_some_and(|data_summary| request.fenced.contains(&own_id(data_summary)));
        // The log of a cluster that serves keeps growing, and the operator has accepted to lose that.
        let last_index = (!may_be_stopped).then_some(last_index);
        let has_drill = reply.succession.as_ref().is_some_and(|succession| succession.is_drill);
        let keep = if request.is_drill && has_drill { Keep::UntilNextDrill } else { Keep::Always };

        let done = match request.step {
            None => Ok(()),
            Some(Step::Begin(false)) => self.cancel(request.run),
            Some(Step::Invite(member)) => invite(handle, member).await,
            Some(_) if reply.has_leader && !may_be_stopped => Err(StepError::HasLeader),
            // The member has reported the data in its open files, but these steps would use what is now at the path.
            Some(Step::Prepare(_) | Step::Begin(true) | Step::SetDataAside(_))
                if handle.is_some_and(MemberHandle::is_displaced) =>
            {
                Err(StepError::Displaced)
            }
            Some(Step::Inspect(source)) => {
                let work =
                    move |config: &Config| source::inspect(config, &source, &request.sample_indexes, applied_index);
                self.run_blocking(work).await.map(|data_summary| reply.inspected = data_summary)
            }
            Some(Step::ProbeLiveness(probe_request)) => {
                let work = move |config: &Config| Ok(source::probe_destinations(config, &probe_request));
                self.run_blocking(work).await.map(|destinations| reply.destinations = destinations)
            }
            Some(Step::Prepare(plan)) => self.prepare(request.run, plan, last_index, handle.cloned()),
            Some(Step::Begin(true)) => self.begin(request.run, last_index, keep).map(|kept_in| reply.kept_in = kept_in),
            Some(Step::SetDataAside(_)) => self.set_data_aside(keep).map(|kept_in| reply.kept_in = kept_in),
        };

        if let Some(job) = &mut self.state.lock().job {
            job.polled_at = if job.report.run == request.run { Instant::now() } else { job.polled_at };
            reply.job = (job.polled_at.elapsed() < ABANDONED_AFTER).then(|| job.report.clone());
        }
        RecoveryReply { refusal: done.err().map(|error| error.to_string()).unwrap_or_default(), ..reply }
    }

    fn describe(&self, handle: Option<&MemberHandle>, members: Vec<Member>) -> RecoveryReply {
        let config = &self.config;
        let (id, peer_urls) = (
            handle.map_or(0, |handle| handle.identity().member_id),
            config.cluster.initial_advertise_peer_urls.clone(),
        );
        let series = handle.and_then(|handle| handle.reader().backup().state.series);
        let status = handle.map(MemberHandle::status).unwrap_or_default();
        let is_replica = config.cluster.is_replica || status.is_replica;
        RecoveryReply {
            member: Some(Member { id, name: config.cluster.name.clone(), peer_urls, is_replica, ..Member::default() }),
            members,
            data_summary: handle.map(data_summary),
            has_leader: status.leader != 0,
            is_superseded: status.is_superseded,
            leader_priority: config.consensus.leader_priority,
            leaderless_s: self.state.lock().leaderless_since.map_or(0, |since| since.elapsed().as_secs().cast_signed()),
            can_rejoin: true,
            removed_names: handle.map(|handle| handle.reader().cluster().admissions().removed()).unwrap_or_default(),
            supports_probe: true,
            succession: handle.map(|handle| handle.reader().cluster().succession()),
            ..backup_report(series, &config.backup.to)
        }
    }

    /// Runs work that waits for a disk or an object store on a thread of its own, one piece of work at a time.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Config) -> Result<T, StepError> + Send + 'static,
    ) -> Result<T, StepError> {
        let permit = self.inspecting.clone().acquire_owned().await.expect("the semaphore is never closed");
        let handler = self.clone();
        let work = move || (work(&handler.config), permit).0;
        spawn_low_priority("recovery", work).map_err(StepError::Spawn)?.await.map_err(StepError::Panicked)?
    }

    fn prepare(
        self: &Arc<Self>,
        run: u64,
        plan: RecoveryPlan,
        last_index: Option<u64>,
        handle: Option<MemberHandle>,
    ) -> Result<(), StepError> {
        let mut state = self.state.lock();
        if state.is_switching
            || state.job.as_ref().is_some_and(|job| job.is_running() || job.polled_at.elapsed() < ABANDONED_AFTER)
        {
            return Err(StepError::JobExists);
        }

        let handler = self.clone();
        let work = move || {
            // If the recovery goes back in time, only the present data has the locks that it drops.
            let present = handle.map(|handle| longest_ttls(handle.reader().leases(), is_event)).unwrap_or_default();

            let report = |change: &dyn Fn(&mut RecoveryJob)| {
                handler.state.lock().job.iter_mut().for_each(|job| change(&mut job.report))
            };
            match source::prepare(&handler.config, &plan, present, &mut |progress| {
                report(&|job| job.progress = progress)
            }) {
                Ok(notes) => report(&|job| (job.is_ready, job.notes) = (true, notes.clone())),
                Err(error) => report(&|job| job.failure = error.to_string()),
            }
        };
        spawn_low_priority("recovery", work).map_err(StepError::Spawn)?;
        tracing::warn!("preparing a new timeline for `quorate recover`; the present data is not changed");
        state.job =
            Some(Job { report: RecoveryJob { run, ..RecoveryJob::default() }, polled_at: Instant::now(), last_index });
        Ok(())
    }

    fn cancel(&self, run: u64) -> Result<(), StepError> {
        let mut state = self.state.lock();
        if state.is_switching || state.job.take_if(|job| job.report.run == run && !job.is_running()).is_none() {
            return Ok(());
        }
        switch::discard(&self.config.directories).map_err(StepError::data_directory)
    }

    fn begin(&self, run: u64, last_index: Option<u64>, keep: Keep) -> Result<String, StepError> {
        let mut state = self.state.lock();
        match state.job.as_ref().filter(|job| job.report.run == run && job.report.is_ready) {
            None => Err(StepError::NotPrepared),
            Some(job) if job.last_index != last_index => Err(StepError::LogChanged),
            Some(_) => self.switch(&mut state, keep),
        }
    }

    fn set_data_aside(&self, keep: Keep) -> Result<String, StepError> {
        let mut state = self.state.lock();
        if state.is_switching || state.job.as_ref().is_some_and(Job::is_running) {
            return Err(StepError::Busy);
        }
        switch::discard(&self.config.directories).map_err(StepError::data_directory)?;
        self.switch(&mut state, keep)
    }

    /// Schedules the switch of the data directory, and restarts this program. Returns where the current data will be kept.
    fn switch(&self, state: &mut State, keep: Keep) -> Result<String, StepError> {
        let stamp = Timestamp::of(SystemTime::now()).for_file_name();
        let kept = switch::schedule(&self.config.directories, &stamp, keep).map_err(StepError::data_directory)?;
        let kept =
            kept.map(|kept| std::path::absolute(&kept).unwrap_or(kept).display().to_string()).unwrap_or_default();
        state.is_switching = true;

        tracing::warn!("old-data" = kept, "starting again for `quorate recover`");
        tokio::spawn(async {
            tokio::time::sleep(RESTART_PAUSE).await;
            tracing::error!(target: FATAL, error = restart().to_string(), "cannot start again; the next start finishes the recovery");
            std::process::exit(1);
        });
        Ok(kept)
    }
}

/// Returns a reply that says only where a member's backup is, from the `series` in its data and its `--quorate-backup-to`.
fn backup_report(series: Option<BackupSeries>, flag_url: &str) -> RecoveryReply {
    // A drill has its original's flag, which it does not follow.
    let is_foreign = series.as_ref().is_some_and(|series| series.url.is_empty() && series.flag_url == flag_url);
    let flag_url = if is_foreign { String::new() } else { flag_url.to_owned() };

    let series = series.filter(|series| !series.url.is_empty());
    RecoveryReply {
        is_backup_running: series.as_ref().is_some_and(|series| series.series_id != 0),
        configured_backup_url: flag_url.clone(),
        backup_url: series.map_or(flag_url, |series| series.url),
        ..RecoveryReply::default()
    }
}

/// Adds a learner for a member that is about to start without data. The cluster then connects to it, and so is found even if the
/// member's settings name only machines that are lost.
async fn invite(handle: Option<&MemberHandle>, invited: Member) -> Result<(), StepError> {
    let handle = handle.filter(|handle| handle.reader().cluster().timeline().is_recovery);
    let handle = handle.ok_or(StepError::CannotInvite)?;
    invited.peer_urls.iter().try_for_each(|url| parse_url(url).map(drop)).map_err(StepError::InvalidPeerUrl)?;

    let change = MemberChange {
        member: Some(source::placeholder(&invited)),
        action: Action::Add as i32,
        learners_max: u32::MAX,
        auto_promote: !invited.is_replica,
        ..MemberChange::default()
    };
    match handle.propose(None, Operation::MemberChange(change)).await {
        Ok(_) | Err(CallError::Store(Error::PeerUrlExists)) => Ok(()),
        Err(error) => Err(StepError::Call(error)),
    }
}

/// Returns whether another cluster has written to this one's backup.
fn has_clone(handle: &MemberHandle) -> bool {
    handle.reader().backup().running().is_some_and(|(_, mark)| mark.has_foreign_writer)
}

fn data_summary(handle: &MemberHandle) -> DataSummary {
    let (reader, status) = (handle.reader(), handle.status());
    let stats = reader.stats();
    let damage = reader
        .health()
        .is_quarantined()
        .then(|| "Its store is damaged. `quorate utl recover` saves what can be read.".to_owned());
    let superseded = status.is_superseded.then(|| "A recovery has replaced its cluster.".to_owned());
    let clone_note = has_clone(handle).then(|| {
        "Its backup has changes that its data lacks: the data is an old copy, or another cluster ran on a copy of it.".to_owned()
    });
    let mut notes: Vec<String> = [damage, superseded, clone_note].into_iter().flatten().collect();
    let is_doubtful = !notes.is_empty();
    notes.extend(handle.is_displaced().then(|| format!("It cannot take part, because {}.", StepError::Displaced)));

    DataSummary {
        timeline: Some(reader.cluster().timeline()),
        revision: stats.revision,
        index: status.last_index.max(stats.applied_index),
        term: status.last_term,
        current_term: status.term,
        keys: stats.keys,
        unapplied: status.last_index.saturating_sub(stats.applied_index),
        cluster_id: handle.identity().cluster_id,
        uploaded_index: reader.backup().running().map_or(0, |(_, mark)| mark.index),
        is_doubtful,
        notes,
        ..DataSummary::default()
    }
}

/// Restarts the program with `exec`, so that no service manager is needed. For the files, this is the same as a crash.
pub fn restart() -> std::io::Error {
    let mut arguments = std::env::args_os();
    // The file of this program may have been replaced or removed by an upgrade.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    Command::new(program).arg0(arguments.next().unwrap_or_default()).args(arguments).exec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDirectory;

    const RUN: u64 = 5;

    /// Returns a handler with a job of [`RUN`] that began at the log index 10. Its data directory cannot be created, so that no test
    /// can schedule a switch, which would restart the process.
    fn handler_with_job(directory: &TempDirectory, is_ready: bool) -> Arc<RecoveryHandler> {
        let config = directory.config("");
        std::fs::write(&config.directories.data, "").unwrap();

        let handler = RecoveryHandler::new(&config);
        let report = RecoveryJob { run: RUN, is_ready, ..RecoveryJob::default() };
        handler.state.lock().job = Some(Job { report, polled_at: Instant::now(), last_index: Some(10) });
        handler
    }

    #[test]
    fn a_member_offers_the_destination_of_its_data_before_that_of_its_flag() {
        let offer = |series: Option<(u64, &str, &str)>| {
            let series = series.map(|(series_id, url, flag_url)| BackupSeries {
                series_id,
                url: url.to_owned(),
                flag_url: flag_url.to_owned(),
                ..BackupSeries::default()
            });
            let reply = backup_report(series, "/flag");
            ([reply.backup_url, reply.configured_backup_url].join(" "), reply.is_backup_running)
        };
        assert_eq!(offer(None), ("/flag /flag".to_owned(), false));
        assert_eq!(offer(Some((1, "/moved", "/flag"))), ("/moved /flag".to_owned(), true));
        assert_eq!(offer(Some((0, "/stopped", ""))), ("/stopped /flag".to_owned(), false));
        assert_eq!(offer(Some((0, "", ""))), ("/flag /flag".to_owned(), false), "a restored member");
        assert_eq!(offer(Some((0, "", "/flag"))), (" ".to_owned(), false), "a drill");
    }

    #[test]
    fn a_switch_needs_the_finished_job_of_the_same_run_and_an_unchanged_log() {
        let directory = TempDirectory::new("begin");
        let running = handler_with_job(&directory, false);
        assert!(matches!(running.begin(RUN, Some(10), Keep::Always), Err(StepError::NotPrepared)));

        let ready = handler_with_job(&directory, true);
        assert!(matches!(ready.begin(RUN + 1, Some(10), Keep::Always), Err(StepError::NotPrepared)));
        assert!(matches!(ready.begin(RUN, Some(11), Keep::Always), Err(StepError::LogChanged)));
        assert!(matches!(ready.begin(RUN, Some(10), Keep::Always), Err(StepError::DataDirectory(_))));
        assert!(!ready.state.lock().is_switching);
    }

    #[test]
    fn a_job_keeps_other_runs_out_until_its_own_run_cancels_it() {
        let directory = TempDirectory::new("cancel");
        let running = handler_with_job(&directory, false);
        assert!(matches!(running.set_data_aside(Keep::Always), Err(StepError::Busy)));
        running.cancel(RUN).unwrap();
        assert!(running.state.lock().job.is_some(), "its thread still writes");

        let ready = handler_with_job(&directory, true);
        ready.cancel(RUN + 1).unwrap();
        assert!(matches!(ready.prepare(RUN + 1, RecoveryPlan::default(), None, None), Err(StepError::JobExists)));
        ready.cancel(RUN).unwrap();
        assert!(ready.state.lock().job.is_none());
    }
}
