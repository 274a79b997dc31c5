//! Real servers for the recipes' tests: one member or three, ours or real etcd, gone at the test's end.
//!
//! QUORATE_BIN and PEER_BIN name the programs. Nothing here waits for a fixed time: `eventually` asks until a deadline.

#![allow(dead_code, unreachable_pub, reason = "each test file uses a part")]

pub mod proxy;

use std::future::Future;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use quorate_client::etcd_client::{Client, ConnectOptions, GetOptions};
use quorate_client::{Change, Error, Namespace, Options, Session, SessionOptions, Transaction, connect_options};

/// Longer than anything here takes on a slow machine.
pub const LIMIT: Duration = Duration::from_secs(40);

/// How long a session lives after its last renewal whose end, or whose renewal, a test waits for. It is renewed after
/// two seconds and lost after 4.8: a machine that stands still in between ends none.
pub const TTL: Duration = Duration::from_secs(6);

/// Which program serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Quorate,
    Etcd,
}

impl Kind {
    fn binary(self) -> String {
        let variable = match self {
            Self::Quorate => "QUORATE_BIN",
            Self::Etcd => "PEER_BIN",
        };
        std::env::var(variable).unwrap_or_else(|_| panic!("{variable} names the server: run `cargo xtask test --rest`"))
    }
}

/// Runs each named function against both programs.
#[macro_export]
macro_rules! on_both {
    ($($name:ident),* $(,)?) => {
        mod on_quorate {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() { super::$name($crate::common::Kind::Quorate).await })*
        }
        mod on_etcd {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() { super::$name($crate::common::Kind::Etcd).await })*
        }
    };
}

/// One member.
pub struct Member {
    pub address: String,
    process: Option<Child>,
    arguments: Vec<String>,
    kind: Kind,
    folder: PathBuf,
}

impl Member {
    pub fn start(&mut self) {
        let log = std::fs::OpenOptions::new().append(true).create(true).open(self.folder.join("log"));
        let log = log.expect("a log file");
        let process = Command::new(self.kind.binary())
            .args(&self.arguments)
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .stdin(Stdio::null())
            .spawn();
        self.process = Some(process.expect("the server starts"));
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Kills the member, and starts it without its data.
    pub fn start_empty(&mut self) {
        self.kill();
        std::fs::remove_dir_all(self.folder.join("data")).expect("it had data");
        self.start();
    }

    /// The processor time that the server has used (Linux).
    pub fn processor_time(&self) -> Duration {
        let id = self.process.as_ref().expect("it runs").id();
        let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).expect("Linux has it");
        // The name before it may hold anything; a tick is a hundredth of a second.
        let fields: Vec<&str> = stat.rsplit_once(')').expect("a name").1.split_whitespace().collect();
        let ticks = |place: usize| fields[place].parse::<u64>().expect("a number");
        Duration::from_millis(10 * (ticks(11) + ticks(12)))
    }

    pub fn end_of_log(&self) -> String {
        let log = std::fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!("end of the log of {}:\n{}", self.address, lines[lines.len().saturating_sub(40)..].join("\n"))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("{}", self.end_of_log());
        }
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// A cluster of members.
pub struct Cluster {
    pub members: Vec<Member>,
    /// How its members are reached.
    pub options: ConnectOptions,
}

static FOLDERS: AtomicU32 = AtomicU32::new(0);
static ADDRESSES: AtomicU32 = AtomicU32::new(0);

/// host:port that nobody else uses: a loopback address of this process alone, so that no outgoing connection takes the
/// port while the member is down, and a port that the kernel chose.
fn free_address() -> String {
    let (process, number) = (std::process::id(), ADDRESSES.fetch_add(1, Ordering::Relaxed));
    let host = format!("127.{}.{}.{}", 1 + (process >> 8) % 200, process % 256, 1 + number % 250);
    let listener = TcpListener::bind((host.as_str(), 0)).expect("a free port");
    listener.local_addr().expect("a bound port").to_string()
}

impl Cluster {
    /// Starts so many members and waits until they serve.
    pub async fn start(kind: Kind, size: usize) -> Self {
        Self::start_with(kind, size, "http", &[], connect_options()).await
    }

    /// The same for clients that speak another scheme, with further arguments.
    pub async fn start_with(
        kind: Kind,
        size: usize,
        scheme: &str,
        more: &[(&str, &str)],
        options: ConnectOptions,
    ) -> Self {
        let addresses: Vec<String> = (0..size * 2).map(|_| free_address()).collect();
        let (clients, peers) = addresses.split_at(size);
        let initial: Vec<String> =
            peers.iter().enumerate().map(|(number, peer)| format!("m{number}=http://{peer}")).collect();
        let mut members = Vec::new();
        for number in 0..size {
            let unique = FOLDERS.fetch_add(1, Ordering::Relaxed);
            let folder = std::env::temp_dir().join(format!("quorate-recipes-{}-{unique}", std::process::id()));
            std::fs::create_dir_all(&folder).expect("a folder");
            let (client, peer) = (format!("{scheme}://{}", clients[number]), format!("http://{}", peers[number]));
            let data = folder.join("data").display().to_string();
            let name = format!("m{number}");
            let arguments = [
                ("--name", name.as_str()),
                ("--data-dir", &data),
                ("--listen-client-urls", &client),
                ("--advertise-client-urls", &client),
                ("--listen-peer-urls", &peer),
                ("--initial-advertise-peer-urls", &peer),
                ("--initial-cluster", &initial.join(",")),
            ];
            let arguments =
                arguments.iter().chain(more).flat_map(|(flag, value)| [(*flag).to_owned(), (*value).to_owned()]);
            let (address, arguments) = (clients[number].clone(), arguments.collect());
            members.push(Member { address, process: None, arguments, kind, folder });
        }
        members.iter_mut().for_each(Member::start);
        let cluster = Self { members, options };
        for number in 0..size {
            cluster.ready(number).await;
        }
        cluster
    }

    /// Waits until a member answers.
    pub async fn ready(&self, number: usize) {
        let address = &self.members[number].address;
        eventually("the server is ready", || async {
            let client = Client::connect([address], Some(self.options.clone())).await;
            match client {
                Ok(mut client) => client.get("app/ready", None).await.is_ok(),
                Err(_) => false,
            }
        })
        .await;
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.address.clone()).collect()
    }

    /// A namespace over connections of its own to all members.
    pub async fn namespace(&self) -> Namespace {
        patient_namespace(self.client().await)
    }

    /// A client to all members.
    pub async fn client(&self) -> Client {
        Client::connect(self.endpoints(), Some(self.options.clone())).await.expect("a client")
    }

    /// The number of the member that leads.
    pub async fn leader(&self) -> usize {
        let mut found = None;
        let started = Instant::now();
        while found.is_none() {
            assert!(started.elapsed() < LIMIT, "no leader");
            for (number, member) in self.members.iter().enumerate() {
                let Ok(mut client) = Client::connect([&member.address], None).await else { continue };
                if let Ok(status) = client.status().await {
                    let id = status.header().map_or(0, |header| header.member_id());
                    if id != 0 && id == status.leader() {
                        found = Some(number);
                    }
                }
            }
        }
        found.expect("found")
    }
}

/// A namespace for tests: it looks for lost connections often.
pub async fn namespace_at(endpoints: &[String]) -> Namespace {
    patient_namespace(Client::connect(endpoints, Some(connect_options())).await.expect("a client"))
}

fn patient_namespace(client: Client) -> Namespace {
    let options = Options {
        call_timeout: Duration::from_secs(1),
        retry_for: LIMIT,
        watch_probe_interval: Duration::from_millis(400),
    };
    Namespace::with_options(client, "app", options).expect("a name")
}

/// A session that nothing but its holder ends, however slow the machine.
pub async fn session(namespace: &Namespace) -> Session {
    session_of(namespace, SessionOptions::ttl(LIMIT)).await
}

pub async fn session_of(namespace: &Namespace, options: SessionOptions) -> Session {
    Session::open(namespace, options).await.expect("a session")
}

/// A session that ends three seconds before the store can give its keys away: whoever is told of the one is told before
/// another is told of the other, also on a machine that stands still in between.
pub fn lost_early() -> SessionOptions {
    SessionOptions { ttl: Duration::from_secs(9), margin: Some(Duration::from_secs(3)) }
}

/// Waits until the session is renewed once more.
pub async fn renewed(session: &Session) {
    let end = || Instant::now() + session.remaining();
    let before = end();
    eventually("it is renewed", || async { end() > before + Duration::from_secs(1) }).await;
}

/// Asks until the answer is yes, the less often the longer it takes.
pub async fn eventually<F: Future<Output = bool>>(what: &str, mut ask: impl FnMut() -> F) {
    let (started, mut pause) = (Instant::now(), Duration::from_millis(10));
    while !ask().await {
        assert!(started.elapsed() < LIMIT, "never came true: {what}");
        tokio::time::sleep(pause).await;
        pause = (pause * 5 / 4).min(Duration::from_millis(200));
    }
}

/// What must come in time.
pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(LIMIT, future).await {
        Ok(done) => done,
        Err(_) => panic!("never came: {what}"),
    }
}

/// The keys under a prefix.
pub async fn keys(client: &Client, prefix: &str) -> Vec<String> {
    let got = client.clone().get(prefix, Some(GetOptions::new().with_prefix())).await.expect("keys");
    got.kvs().iter().map(|kv| kv.key_str().expect("text").to_owned()).collect()
}

/// The value of a key; none if it is not there.
pub async fn value(client: &Client, key: &str) -> Option<String> {
    let got = client.clone().get(key, None).await.expect("a value");
    got.kvs().first().map(|kv| kv.value_str().expect("text").to_owned())
}

/// A change in short: `path=value` or `-path`.
pub fn short(change: &Change) -> String {
    match change {
        Change::Put(entry) => format!("{}={}", entry.path_text(), entry.value_text()),
        Change::Delete { path, .. } => format!("-{}", String::from_utf8_lossy(path)),
        Change::Compacted { .. } => "compacted".to_owned(),
    }
}

/// Moves one from a number to another, in a transaction.
pub async fn transfer(namespace: &Namespace, from: &str, to: &str) -> Result<(), Error> {
    async fn number(transaction: &Transaction, path: &str) -> Result<i64, Error> {
        let stored = transaction.get(path).await?;
        Ok(stored.map_or(0, |stored| String::from_utf8_lossy(&stored).parse().expect("a number")))
    }
    namespace
        .transact(|transaction| async move {
            let (source, target) = (number(&transaction, from).await?, number(&transaction, to).await?);
            transaction.put(from, (source - 1).to_string())?;
            transaction.put(to, (target + 1).to_string())
        })
        .await
}

/// Returns where cargo has put an example. The test program itself may lie in a separate build directory.
pub fn example_path(name: &str) -> std::path::PathBuf {
    let profile = match std::env::var_os("CARGO_TARGET_DIR") {
        Some(target) => std::path::Path::new(&target).join("debug"),
        None => {
            std::env::current_exe().expect("this program").ancestors().nth(2).expect("a build directory").to_owned()
        }
    };
    profile.join("examples").join(name)
}

/// Writes a key, and returns the revision.
pub async fn put(client: &mut Client, key: &str, value: &str) -> i64 {
    client.put(key, value, None).await.unwrap().header().unwrap().revision()
}

/// Waits until the prefix has this number of keys.
pub async fn waiters(client: &Client, prefix: &str, count: usize) {
    eventually("they wait", || async { keys(client, prefix).await.len() == count }).await;
}
