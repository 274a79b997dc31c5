//! `import`: a running etcd into a new member's data folder, which then follows every change until somebody says `cut over`.
//!
//! Not here: the way into the folder (`quorate_folder::follow`). The invariants: revisions stay those of etcd; the folder is whole, up to
//! the last change that etcd acknowledged before it was asked for the last time, or it is not there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{IsTerminal, stdin};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use quorate_folder::build::{Built, ensure_vacant};
use quorate_folder::follow::{Next, follow};
use quorate_proto::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;
use quorate_store::revision::Revision;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval};

use super::line::read_line;
use super::{revision, snapshot};
use crate::ctl::client::{Client, Watch};
use crate::ctl::entry::Invocation;
use crate::ctl::failure::Failure;
use crate::ctl::print::write_out;
use crate::new_member::{cluster, folders, next_step};
use quorate_text::counted;

/// The words that end the following.
const CUT_OVER: &str = "cut over";
/// Changes that wait for the disk at the most.
const CHANGES_WAITING_MAX: usize = 4_096;
/// Between two looks at how far behind the folder is.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Between two lines that say so, where nobody reads a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Leases that are asked about at the same time.
const LEASES_ASKED_MAX: usize = 32;
/// How long the server may take to say how far its history is compacted.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Everything, as a range.
const ALL: &[u8] = b"\0";

/// `import`
pub(crate) async fn import(mut run: Invocation) -> Result<(), Failure> {
    if !run.words().is_empty() {
        return Err(Failure::arguments(
            "import takes no arguments: --endpoints names the etcd, --data-dir the new folder",
        ));
    }
    let cluster = cluster(&run.values).map_err(Failure::failed)?;
    let folders = folders(&run.values, &format!("{}.quorate", run.values.text("name")));
    ensure_vacant(&folders).map_err(|error| Failure::failed(error.to_string()))?;
    let (mut client, _) = run.client().await?;
    let users = user_revision(&mut client).await?;
    let copy = Copy::take(&mut client, folders.data.with_extension("snapshot")).await?;
    let (changes, mut waiting) = mpsc::channel(CHANGES_WAITING_MAX);
    let (begun, revision) = oneshot::channel();
    let (built, done) = oneshot::channel();
    let making = (copy.path.clone(), folders.clone(), cluster);
    std::thread::spawn(move || {
        let next = || waiting.blocking_recv().ok_or_else(|| anyhow::anyhow!("it was given up"));
        let (file, folders, cluster) = making;
        let tell = |revision| {
            let _ = begun.send(revision);
        };
        // Whoever asked may have gone.
        let _ = built.send(follow(&file, &folders, &cluster, tell, next));
    });
    let Ok(revision) = revision.await else { return Err(ended(done).await) };
    drop(copy);
    let mut import = Import { client, changes, revision, sub: 0, leases: BTreeMap::new() };
    let at_once = run.values.is_set("now");
    let advice = if at_once { String::new() } else { format!(" When nobody writes there any more, type: {CUT_OVER}") };
    write_out(format!("Copied revision {revision}, and following.{advice}\n").as_bytes())?;
    let (revision, end) = match import.follow(at_once).await {
        Ok(end) => end,
        // What the folder says is why nothing could be sent to it.
        Err(_) if import.changes.is_closed() => return Err(ended(done).await),
        Err(failure) => return Err(failure),
    };
    if user_revision(&mut import.client).await? != users {
        let message = "users or roles were changed meanwhile, and their passwords cannot be followed: begin again";
        return Err(Failure::failed(message));
    }
    if import.changes.send(end).await.is_err() || !matches!(done.await, Ok(Ok(_))) {
        return Err(Failure::failed("the folder could not be finished"));
    }
    let next = next_step(&run.values, &folders);
    let ready = format!("Cut over at revision {revision}: {} is ready.\n{next}\n", folders.data.display());
    write_out(ready.as_bytes())?;
    // Whoever still wrote must hear of it, but etcd may be stopped by now.
    match revision::newest(&mut import.client).await {
        Ok(newest) if newest > revision => {
            let late = counted(u64::try_from(newest - revision).unwrap_or(0), "revision");
            Err(Failure::failed(format!(
                "somebody still wrote to the old cluster: {late} came too late and are not in the folder"
            )))
        }
        _ => Ok(()),
    }
}

/// Why the folder could not be made.
async fn ended(done: oneshot::Receiver<anyhow::Result<Built>>) -> Failure {
    match done.await {
        Ok(Err(error)) => Failure::failed(format!("{error:#}")),
        _ => Failure::failed("the folder was not finished"),
    }
}

/// Counts changes of users and roles; 0: the server does not say.
async fn user_revision(client: &mut Client) -> Result<u64, Failure> {
    Ok(client.ask(pb::AuthStatusRequest {}).await?.auth_revision)
}

/// A snapshot in a file that goes with it.
struct Copy {
    path: PathBuf,
}

impl Copy {
    async fn take(client: &mut Client, path: PathBuf) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let mut file: File = file.map_err(|error| Failure::failed(format!("cannot write {name}: {error}")))?;
        let copy = Self { path };
        snapshot::receive(client, &mut file, &name, None).await?;
        Ok(copy)
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// The following.
struct Import {
    client: Client,
    changes: mpsc::Sender<Next>,
    /// What the folder has: the newest revision, and the number of its last change.
    revision: i64,
    sub: i64,
    /// Granted times to live, s.
    leases: BTreeMap<i64, i64>,
}

impl Import {
    /// Passes changes on until the end; answers its revision, and what is to be told of it.
    async fn follow(&mut self, at_once: bool) -> Result<(i64, Next), Failure> {
        let create = pb::WatchCreateRequest {
            key: ALL.into(),
            range_end: ALL.into(),
            start_revision: self.revision + 1,
            ..Default::default()
        };
        let mut watch = Watch::new(self.client.clone(), create);
        let mut looks = interval(LOOK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut order = ordered(at_once);
        let (mut newest, mut is_ending) = (0, false);
        let mut reported = Instant::now();
        loop {
            tokio::select! {
                reply = watch.next() => {
                    if let Some(reason) = reply.ended {
                        return Err(Failure::failed(format!("cannot follow any more: {reason}; begin again")));
                    }
                    self.pass_on(reply.events).await?;
                }
                _ = &mut order, if !is_ending => {
                    is_ending = true;
                    newest = revision::newest(&mut self.client).await?;
                }
                _ = looks.tick() => {
                    self.refresh_leases().await?;
                    newest = revision::newest(&mut self.client).await?;
                    if reported.elapsed() >= REPORT_INTERVAL || (is_ending && self.revision < newest) {
                        reported = Instant::now();
                        let behind = counted(u64::try_from(newest - self.revision).unwrap_or(0), "revision");
                        eprintln!("at revision {}, {behind} behind", self.revision);
                    }
                }
            }
            if is_ending && self.revision >= newest {
                self.refresh_leases().await?;
                newest = revision::newest(&mut self.client).await?;
                if self.revision == newest {
                    let compact_revision = self.compacted().await?;
                    let leases = self.leases.iter().map(|(&id, &ttl_s)| (id, ttl_s)).collect();
                    return Ok((newest, Next::End { revision: newest, compact_revision, leases }));
                }
            }
        }
    }

    async fn pass_on(&mut self, events: Vec<quorate_proto::mvccpb::Event>) -> Result<(), Failure> {
        for event in events {
            let deletion = event.r#type() == EventType::Delete;
            let Some(mut kv) = event.kv else { continue };
            let main = kv.mod_revision;
            self.sub = if main == self.revision { self.sub + 1 } else { 0 };
            self.revision = main;
            if deletion {
                // As etcd stores it.
                kv = quorate_proto::mvccpb::KeyValue { key: kv.key, ..Default::default() };
            }
            let key_value = kv.encode_to_vec().into();
            let change = Next::Change { revision: Revision { main, sub: self.sub }, deletion, key_value };
            self.changes.send(change).await.map_err(|_| Failure::failed("the folder cannot be written"))?;
        }
        Ok(())
    }

    /// Learns the times of new leases, so that few are left to be asked about at the end.
    async fn refresh_leases(&mut self) -> Result<(), Failure> {
        let ids: BTreeSet<i64> =
            self.client.ask(pb::LeaseLeasesRequest {}).await?.leases.iter().map(|lease| lease.id).collect();
        self.leases.retain(|id, _| ids.contains(id));
        let new: Vec<i64> = ids.into_iter().filter(|id| !self.leases.contains_key(id)).collect();
        let client = &self.client;
        let ask = |id: i64| async move {
            let mut client = client.clone();
            let reply = client.ask(pb::LeaseTimeToLiveRequest { id, keys: false }).await;
            reply.map(|reply| (id, reply.granted_ttl))
        };
        let asked: Vec<_> = stream::iter(new).map(ask).buffer_unordered(LEASES_ASKED_MAX).collect().await;
        for answer in asked {
            // One that has just ended has none.
            let (id, ttl_s) = answer?;
            if ttl_s > 0 {
                self.leases.insert(id, ttl_s);
            }
        }
        Ok(())
    }

    /// The revision up to which history is compacted; 0: nothing is. All new members must learn the same.
    async fn compacted(&self) -> Result<i64, Failure> {
        let mut client = self.client.clone();
        let oldest = pb::RangeRequest { key: ALL.into(), revision: 1, count_only: true, ..Default::default() };
        match client.ask(oldest).await {
            Ok(_) => return Ok(0),
            Err(error) if error.is_of_compaction() => {}
            Err(error) => return Err(error.into()),
        }
        // Only a watch is told how much is gone.
        let create = pb::WatchCreateRequest { key: ALL.into(), start_revision: 1, ..Default::default() };
        let mut watch = Watch::new(self.client.clone(), create);
        let reply = tokio::time::timeout(ANSWER_TIMEOUT, watch.next()).await;
        let reply = reply.map_err(|_| Failure::failed("the server does not say how far its history is compacted"))?;
        Ok(reply.compact_revision)
    }
}

/// Comes when somebody types the words. Input that ends without them orders nothing.
fn ordered(at_once: bool) -> oneshot::Receiver<()> {
    let (order, ordered) = oneshot::channel();
    if at_once {
        let _ = order.send(());
        return ordered;
    }
    std::thread::spawn(move || {
        let mut input = stdin().lock();
        while let Ok(line) = read_line(&mut input) {
            if line == CUT_OVER {
                let _ = order.send(());
                return;
            }
            if !line.is_empty() && stdin().is_terminal() {
                eprintln!("Type \"{CUT_OVER}\", or end the import with Ctrl-C.");
            }
        }
        // As long as this lives, the order may come: by a signal there is no other end.
        std::thread::park();
        drop(order);
    });
    ordered
}
