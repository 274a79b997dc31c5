//! The thread that uploads, while this member is the one, and watches the one that is otherwise.

use super::Parts;
use super::copy::{Copied, Copying};
use bytes::Bytes;
use quorate_backup::depot::{Depot, DepotError, Listed, Part, Upload};
use quorate_backup::ship::{Now, Shipper, Turn};
use quorate_depot::{Purpose, open};
use quorate_proto::quoratepb::BackupMark;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// Between two turns.
const TURN_INTERVAL: Duration = Duration::from_millis(250);
/// While the log or the store cannot be read.
const DISK_PAUSE: Duration = Duration::from_secs(5);

/// Stands for a place that cannot be opened: whoever wants to write there hears why.
struct Closed(DepotError);

impl Depot for Closed {
    fn put(&self, _: &str, _: Bytes) -> Result<(), DepotError> {
        Err(self.0.clone())
    }

    fn begin(&self, _: &str) -> Result<Box<dyn Upload + '_>, DepotError> {
        Err(self.0.clone())
    }

    fn list(&self, _: &str) -> Result<Vec<Listed>, DepotError> {
        Err(self.0.clone())
    }

    fn read<'a>(&'a self, _: Vec<Part>) -> Box<dyn Iterator<Item = Result<Bytes, DepotError>> + 'a> {
        Box::new(std::iter::once(Err(self.0.clone())))
    }

    fn remove(&self, _: &[String]) -> Result<(), DepotError> {
        Err(self.0.clone())
    }
}

/// The depot of a URL. One that could not be opened is tried again at each call.
fn depot_of(url: &str) -> (Box<dyn Depot>, bool) {
    match open(url, Purpose::Upload) {
        Ok(objects) => (Box::new(objects), true),
        Err(error) => (Box::new(Closed(error)), false),
    }
}

/// Uploads until there is no backup any more.
pub(super) fn run(parts: &Parts, runtime: &Handle) {
    let begun = Instant::now();
    let own_id = parts.backend.identity().member_id;
    let mut shipper = Shipper::new(own_id, parts.log_reader(), parts.key.clone(), StdRng::from_os_rng());
    let mut depot: Option<(String, Box<dyn Depot>)> = None;
    let mut copying = Copying::default();
    let mut told = BackupMark::default();
    loop {
        let view = parts.backend.reader().backup();
        let Some((order, mark)) = view.running() else { return };
        tell(own_id, &told, mark);
        told.clone_from(mark);
        if depot.as_ref().is_none_or(|(url, _)| *url != order.url) {
            depot = None;
        }
        if parts.backend.reader().is_quarantined() {
            // Another member takes over: nothing of this store may be called the cluster's.
            std::thread::sleep(DISK_PAUSE);
            continue;
        }
        let (opened, is_open) = match depot.take() {
            Some((_, opened)) => (opened, true),
            None => depot_of(&order.url),
        };
        let ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        let (rank, is_uploader_gone) = surroundings(parts, mark);
        let now = Now { ms, unix_s: parts.unix_s(), rank, is_uploader_gone };
        let turn = shipper.turn(now, &view, &*opened);
        depot = is_open.then(|| (order.url.clone(), opened));
        let Turn { mark, is_behind } = match turn {
            Ok(turn) => turn,
            Err(error) => {
                tracing::warn!(error = error.to_string(), "cannot read the log for the backup");
                std::thread::sleep(DISK_PAUSE);
                continue;
            }
        };
        if let Some(mark) = mark {
            parts.mark(runtime, mark);
        }
        if let Some(Copied { run, index, bytes }) = copying.take_done() {
            shipper.copied(run, index, bytes);
        }
        copying.tend(parts, runtime, order, shipper.wants_base(), shipper.uploads());
        if !is_behind {
            std::thread::sleep(TURN_INTERVAL);
        }
    }
}

/// This member's place in the order in which members take over, and whether the one that uploads is out or cannot be reached.
fn surroundings(parts: &Parts, mark: &BackupMark) -> (u64, bool) {
    let own_id = parts.backend.identity().member_id;
    let leader = parts.backend.status().leader;
    let members = parts.backend.reader().members();
    let place = |id: u64| (id == leader, id);
    let rank = members.iter().filter(|member| place(member.id) < place(own_id)).count() as u64;
    let is_there = members.iter().any(|member| member.id == mark.member);
    let is_gone = mark.member != own_id && (!is_there || parts.peers.active_since(mark.member).is_none());
    (rank, is_gone)
}

fn tell(own_id: u64, before: &BackupMark, mark: &BackupMark) {
    let member = format!("{:x}", mark.member);
    if before.member != mark.member && mark.member == own_id {
        tracing::info!(index = mark.index, "this member uploads the backup from here on");
    }
    match (before.problem.is_empty(), mark.problem.is_empty()) {
        (true, false) => tracing::warn!(
            member,
            error = mark.problem.as_str(),
            "cannot upload the backup; trying again, and keeping the log until then"
        ),
        (false, true) => tracing::info!(member, index = mark.index, "the backup is uploaded again"),
        _ => {}
    }
}

/// For `quorate ctl backup start`: whether the place takes what is written there, as far as this member can say.
pub(crate) fn try_out(url: &str) -> Result<(), DepotError> {
    open(url, Purpose::Upload)?.list("").map(drop)
}
