//! The stage: a cluster of three, a near side that nothing happens to, and a far host that most faults strike.
//!
//! A fault strikes after every recipe is set up, and lasts until each has done its work for that phase. The far host
//! stands for a separate process: it has one thread, and its own connections through a proxy to each member. A pause
//! blocks that thread while its sockets keep receiving, as under SIGSTOP.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::Write;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_client::etcd_client::{self, Client, Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};
use quorate_client::{Namespace, Session, SessionOptions};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::common::proxy::{Mode, Proxy};
use crate::common::{Cluster, Kind, LIMIT, eventually, lost_early, namespace_at, session_of, soon};

/// What happens to all recipes at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The far host is cut off for longer than its sessions live.
    Partition,
    /// The member that leads is killed, and comes back later.
    LeaderKill,
    /// The far host's leases end in the store while it is connected.
    LeaseExpiry,
    /// The far host stands still for longer than its sessions live.
    Pause,
    /// The far host is cut off for a moment, and what happens meanwhile is compacted.
    Compaction,
}

impl Fault {
    /// Whether the far host loses its sessions. If not, nobody may lose anything.
    pub(crate) fn ends_sessions(self) -> bool {
        matches!(self, Self::Partition | Self::LeaseExpiry | Self::Pause)
    }
}

/// What a recipe must do through a fault, from its beginning to its end.
pub(crate) type Story = fn(Scene) -> Pin<Box<dyn Future<Output = ()> + Send>>;

/// Lives through all stories at the same time, with the fault in the middle. Gives what went wrong, by recipe.
pub(crate) async fn play(
    fault: Fault,
    kind: Kind,
    stories: &'static [(&'static str, Story)],
) -> BTreeMap<&'static str, String> {
    // A test that fails shows what its own thread said, and stories have others: this says where they failed.
    std::panic::set_hook(Box::new(|panic| drop(writeln!(std::io::stderr(), "{panic}"))));
    let mut cluster = Cluster::start(kind, 3).await;
    let host = Host::start(&cluster).await;
    let (near, far) = (cluster.namespace().await, host.namespace().await);
    let ((mut set_up, struck), (mut seen, over)) = (gate(), gate());
    let tasks: Vec<_> = stories
        .iter()
        .map(|(name, story)| {
            let scene = Scene {
                fault,
                near: near.within(name).expect("a name"),
                far: far.within(name).expect("a name"),
                far_endpoints: host.endpoints(),
                host: host.runtime.clone(),
                struck: struck.clone(),
                over: over.clone(),
            };
            (*name, tokio::spawn(story(scene)))
        })
        .collect();
    drop((struck, over));

    set_up.everybody_is_there().await;
    let leader = cluster.leader().await;
    let mut standstill = None;
    match fault {
        Fault::Partition => host.connections(Mode::Pause),
        Fault::LeaderKill => cluster.members[leader].kill(),
        Fault::LeaseExpiry => end_leases(&cluster).await,
        Fault::Pause => standstill = Some(host.stand_still()),
        Fault::Compaction => host.connections(Mode::Cut),
    }
    set_up.open();
    seen.everybody_is_there().await;
    match fault {
        Fault::LeaderKill => cluster.members[leader].start(),
        Fault::Compaction => compact(&cluster).await,
        Fault::Partition | Fault::LeaseExpiry | Fault::Pause => {}
    }
    host.connections(Mode::Pass);
    drop(standstill);
    seen.open();

    let mut failures = BTreeMap::new();
    for (name, task) in tasks {
        if let Err(error) = task.await {
            failures.insert(name, error.to_string());
        }
    }
    if !failures.is_empty() {
        cluster.members.iter().for_each(|member| drop(writeln!(std::io::stderr(), "{}", member.end_of_log())));
    }
    failures
}

/// Ends all leases of the far host, which are those with its time to live, by the command that ends them when it is
/// over.
async fn end_leases(cluster: &Cluster) {
    let client = Client::connect([&cluster.members[0].address], None).await.expect("a client");
    // This member has applied every grant that was answered.
    answered(&client, |mut client| async move { client.get("app/any", None).await }).await;
    let leases = answered(&client, |mut client| async move { client.leases().await }).await;
    for lease in leases.leases().iter().map(|lease| lease.id()) {
        let time = answered(&client, |mut client| async move { client.lease_time_to_live(lease, None).await }).await;
        if time.granted_ttl() == lost_early().ttl.as_secs() as i64 {
            eventually("the lease is gone", || async {
                let _ = client.clone().lease_revoke(lease).await;
                client.clone().lease_time_to_live(lease, None).await.is_ok_and(|time| time.ttl() < 0)
            })
            .await;
        }
    }
}

/// Compacts all history, at every member.
async fn compact(cluster: &Cluster) {
    let client = cluster.client().await;
    let written = answered(&client, |mut client| async move { client.put("app/any", "", None).await }).await;
    let newest = written.header().expect("a header").revision();
    for member in &cluster.members {
        let client = Client::connect([&member.address], None).await.expect("a client");
        let before = GetOptions::new().with_revision(newest - 1).with_serializable();
        eventually("the member has compacted", || async {
            let _ = client.clone().compact(newest, None).await;
            let read = client.clone().get("app/any", Some(before.clone())).await;
            read.is_err_and(|error| error.to_string().contains("compacted"))
        })
        .await;
    }
}

/// Asks until the store answers, however often.
async fn answered<T, F>(client: &Client, ask: impl Fn(Client) -> F) -> T
where
    F: Future<Output = Result<T, etcd_client::Error>>,
{
    let started = Instant::now();
    loop {
        match tokio::time::timeout(Duration::from_secs(3), ask(client.clone())).await {
            Ok(Ok(answer)) => return answer,
            failed => assert!(started.elapsed() < LIMIT, "no answer: {:?}", failed.map(|answer| answer.err())),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The far host.
struct Host {
    runtime: Handle,
    /// Its only thread; taken at its end.
    thread: Option<Runtime>,
    proxies: Vec<Proxy>,
}

impl Host {
    async fn start(cluster: &Cluster) -> Self {
        let mut proxies = Vec::new();
        for member in &cluster.members {
            proxies.push(Proxy::to(&member.address).await);
        }
        let thread = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        Self { runtime: thread.handle().clone(), thread: Some(thread), proxies }
    }

    fn endpoints(&self) -> Vec<String> {
        self.proxies.iter().map(|proxy| proxy.address.clone()).collect()
    }

    async fn namespace(&self) -> Namespace {
        let endpoints = self.endpoints();
        self.runtime.spawn(async move { namespace_at(&endpoints).await }).await.expect("a namespace")
    }

    fn connections(&self, mode: Mode) {
        self.proxies.iter().for_each(|proxy| proxy.set(mode));
    }

    /// Holds its thread until what is returned is dropped.
    fn stand_still(&self) -> std::sync::mpsc::Sender<()> {
        let (held, release) = std::sync::mpsc::channel();
        self.runtime.spawn(async move { release.recv() });
        held
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            thread.shutdown_background();
        }
    }
}

/// Where a story waits for the others. Each clone is waited for.
struct Gate {
    on_the_way: Mutex<Option<mpsc::Sender<()>>>,
    open: watch::Receiver<bool>,
}

impl Clone for Gate {
    fn clone(&self) -> Self {
        let on_the_way = self.on_the_way.lock().expect("nobody panics with it").clone();
        Self { on_the_way: Mutex::new(on_the_way), open: self.open.clone() }
    }
}

struct Porter {
    on_the_way: mpsc::Receiver<()>,
    open: watch::Sender<bool>,
}

fn gate() -> (Porter, Gate) {
    let ((sender, on_the_way), (opener, open)) = (mpsc::channel(1), watch::channel(false));
    (Porter { on_the_way, open: opener }, Gate { on_the_way: Mutex::new(Some(sender)), open })
}

impl Gate {
    async fn pass(&self) {
        self.on_the_way.lock().expect("nobody panics with it").take();
        self.open.clone().wait_for(|open| *open).await.expect("it is opened");
    }
}

impl Porter {
    /// Waits for all but those that failed.
    async fn everybody_is_there(&mut self) {
        assert!(self.on_the_way.recv().await.is_none());
    }

    fn open(&self) {
        self.open.send_replace(true);
    }
}

/// A recipe's part of the stage: a namespace of its own, from both sides.
#[derive(Clone)]
pub(crate) struct Scene {
    pub(crate) fault: Fault,
    pub(crate) near: Namespace,
    /// Its connections are the far host's: sessions and tasks are begun there, too.
    pub(crate) far: Namespace,
    pub(crate) far_endpoints: Vec<String>,
    host: Handle,
    struck: Gate,
    over: Gate,
}

impl Scene {
    /// Waits until the fault strikes, which is when every recipe is set up.
    pub(crate) async fn struck(&self) {
        self.struck.pass().await;
    }

    /// Waits until the fault is over, which is when every recipe has done what it does meanwhile.
    pub(crate) async fn over(&self) {
        self.over.pass().await;
    }

    /// Begins something on the far host.
    pub(crate) fn begin_far<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.host.spawn(work)
    }

    /// Does something on the far host.
    pub(crate) async fn on_far<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        soon("the far host's work", self.begin_far(work)).await.expect("it does not panic")
    }

    /// How the far host's sessions live: they end by the fault, or by nothing.
    pub(crate) fn far_options(&self) -> SessionOptions {
        if self.fault.ends_sessions() { lost_early() } else { SessionOptions::ttl(LIMIT) }
    }

    pub(crate) async fn far_session(&self) -> Session {
        let (far, options) = (self.far.clone(), self.far_options());
        self.on_far(async move { session_of(&far, options).await }).await
    }

    /// Writes a value: once, however often the store has to be asked. Gives the revision.
    pub(crate) async fn put(&self, path: &str, value: &str) -> i64 {
        let key = self.near.key(path).expect("a path");
        let before = self.stored().await.get(path).map_or(0, KeyValue::mod_revision);
        let txn = Txn::new()
            .when([Compare::mod_revision(key.as_str(), CompareOp::Equal, before)])
            .and_then([TxnOp::put(key.as_str(), value, None)])
            .or_else([TxnOp::get(key.as_str(), None)]);
        let response = answered(&self.near.client(), |mut client| {
            let txn = txn.clone();
            async move { client.txn(txn).await }
        })
        .await;
        match response.op_responses().first() {
            Some(TxnOpResponse::Get(earlier)) => earlier.kvs()[0].mod_revision(),
            _ => response.header().expect("a header").revision(),
        }
    }

    pub(crate) async fn delete(&self, path: &str) {
        let key = &self.near.key(path).expect("a path");
        answered(&self.near.client(), |mut client| async move { client.delete(key.as_str(), None).await }).await;
    }

    /// All that is stored in the recipe's namespace, by path.
    pub(crate) async fn stored(&self) -> BTreeMap<String, KeyValue> {
        let prefix = &self.near.key("-").expect("a path").replace('-', "");
        let all = GetOptions::new().with_prefix();
        let mut got = answered(&self.near.client(), |mut client| {
            let all = all.clone();
            async move { client.get(prefix.as_str(), Some(all)).await }
        })
        .await;
        got.take_kvs().into_iter().map(|kv| (kv.key_str().expect("text").replacen(prefix, "", 1), kv)).collect()
    }

    pub(crate) async fn value(&self, path: &str) -> Option<String> {
        self.stored().await.get(path).map(|kv| kv.value_str().expect("text").to_owned())
    }

    /// The lease of a key; 0 if it is not there.
    pub(crate) async fn lease(&self, path: &str) -> i64 {
        self.stored().await.get(path).map_or(0, KeyValue::lease)
    }

    pub(crate) async fn until_lease_is_not(&self, lease: i64, path: &str) {
        eventually("the lease ends", || async { self.lease(path).await != lease }).await;
    }

    /// Waits until so many keys begin like this.
    pub(crate) async fn until_there_are(&self, count: usize, path: &str) {
        let counted = async || self.stored().await.keys().filter(|stored| stored.starts_with(path)).count();
        eventually(&format!("{count} of {path}"), || async { counted().await == count }).await;
    }

    /// Waits until so many keys are claims of a session.
    pub(crate) async fn until_claims_are(&self, lease: i64, count: usize) {
        let counted = async || self.stored().await.values().filter(|kv| kv.lease() == lease).count();
        eventually(&format!("{count} claims"), || async { counted().await == count }).await;
    }
}
