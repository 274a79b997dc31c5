//! Tests the transport over real sockets: messages between two members, refusal of non-members, and malformed input.

use super::accept;
use super::accept::serve;
use super::dial::{DialError, Route, dial};
use super::frame::frame;
use super::link::Link;
use super::{PeerConfig, PromotionHandler, STREAM_PATH, Transport, Trust};
use crate::mailbox::{InputBatch, Mailbox};
use crate::tasks::snapshots::SnapshotSlots;
use quorate_consensus::api::Input;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::listen::Listener;
use quorate_net::socket::{ListenAddr, ListeningSocket};
use quorate_net::tls::test_certificates::{CertificateAuthority, Directory, Wanted};
use quorate_net::tls::{ListenerKind, Protocol, Security, TlsAcceptor, TlsDialer, TlsSettings};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{
    Command, ConfState, Forward, ForwardRejected, PeerMessage, PeerProbe, RaftMessage, peer_message,
};
use quorate_store::error::Error;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_telemetry::metrics::Metrics;
use quorate_testing::MemoryDisk;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

mod reverse_connections;

const DEADLINE: Duration = Duration::from_secs(20);
const CLUSTER: u64 = 0xc;

struct Peer {
    id: u64,
    url: String,
    mailbox: Arc<Mailbox>,
    transport: Transport,
    serving: tokio::task::JoinHandle<()>,
}

impl Peer {
    fn say(&self, to: u64, message: &PeerMessage) {
        self.transport.send(to, message);
        self.transport.flush();
    }
}

static PROCESSES: AtomicU64 = AtomicU64::new(1);

fn member(id: u64, url: &str) -> Member {
    Member { id, name: format!("m{id}"), peer_urls: vec![url.to_owned()], ..Member::default() }
}

/// A member that listens, knowing nobody.
async fn peer(id: u64) -> Peer {
    peer_with(id, &TlsSettings::default()).await
}

/// Listens on the address; with TLS if there is a certificate.
async fn listener(address: &str, tls: &TlsSettings) -> Listener {
    let socket = TcpListener::bind(address).await.expect("listen");
    let security = if tls.is_empty() {
        Security::Plain
    } else {
        Security::Tls(Arc::new(TlsAcceptor::new(ListenerKind::Peer, tls).expect("TLS")))
    };
    Listener {
        address: ListenAddr::Ip(socket.local_addr().expect("address")),
        socket: ListeningSocket::Tcp(socket),
        security,
    }
}

async fn peer_with(id: u64, tls: &TlsSettings) -> Peer {
    peer_given(id, tls, |_| Vec::new()).await
}

/// `given` derives the URLs in the member's flags from the URL at which it listens.
async fn peer_given(id: u64, tls: &TlsSettings, given: impl FnOnce(&str) -> Vec<String>) -> Peer {
    let listener = listener("127.0.0.1:0", tls).await;
    let scheme = if tls.is_empty() { "http" } else { "https" };
    let url = format!("{scheme}://{}", listener.address);
    let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 1 << 20, buffer_bytes: 4096 } };
    let bootstrap = Bootstrap { members: vec![member(id, &url)], conf_state: ConfState::default() };
    let store = Store::open(Arc::new(MemoryDisk::default()), "store", config, bootstrap).expect("store");
    let mailbox = Arc::new(Mailbox::default());
    let peer_tls = if let Security::Tls(acceptor) = &listener.security { Some(acceptor.clone()) } else { None };
    let trust = Trust { peer_tls, verifies_peers: tls.verifies_peer(), ..Trust::of_plain_port("token") };
    let transport = Transport::new(PeerConfig {
        audit: None,
        started: std::time::Instant::now(),
        trust: Arc::new(trust),
        keyring: None,
        disk: Arc::new(MemoryDisk::default()),
        cluster_id: CLUSTER,
        first_timeline: Default::default(),
        member_id: id,
        process: PROCESSES.fetch_add(1, Relaxed),
        given_urls: given(&url),
        frame_bytes_max: 1 << 20,
        mailbox: mailbox.clone(),
        reader: store.reader(),
        apply: crate::tasks::queue::bounded(1).0,
        snapshots: Arc::new(SnapshotSlots::default()),
        metrics: Arc::new(Metrics::new()),
        dialer: Arc::new(TlsDialer::new(tls, Protocol::Http1).expect("TLS")),
        runtime: tokio::runtime::Handle::current(),
        bulk_runtime: tokio::runtime::Handle::current(),
        removal: Arc::default(),
        cluster_clock: Arc::default(),
    });
    let serving = tokio::spawn(serve(
        listener,
        transport.clone(),
        super::Services {
            promotion: promotion(),
            admission: Arc::new(|_, _| Box::pin(async { Default::default() })),
            recovery: Arc::new(|_| Box::pin(async { Default::default() })),
            health: Arc::new(|| Box::pin(async { Vec::new() })),
        },
    ));
    Peer { id, url, mailbox, transport, serving }
}

/// Returns a handler that promotes only the learner 7, and only for a request with a token.
fn promotion() -> PromotionHandler {
    Arc::new(|id, headers| {
        let outcome = match (id, headers.get("authorization")) {
            (7, Some(_)) => Ok(()),
            (7, None) => Err(Status::new(Code::PermissionDenied, "etcdserver: permission denied")),
            (8, _) => Err(Error::MemberNotLearner.into()),
            _ => Err(Error::MemberNotFound.into()),
        };
        Box::pin(async { outcome })
    })
}

fn plain() -> TlsDialer {
    TlsDialer::new(&TlsSettings::default(), Protocol::Http1).expect("TLS")
}

fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime").block_on(test);
}

/// Applies `wanted` to the mailbox's inputs until it has returned `count` results.
async fn collect<T>(mailbox: &Mailbox, count: usize, wanted: impl Fn(Input) -> Option<T>) -> Vec<T> {
    let deadline = Instant::now() + DEADLINE;
    let mut batch = InputBatch::default();
    let mut found = Vec::new();
    while found.len() < count {
        assert!(Instant::now() < deadline, "only {} of {count} came in time", found.len());
        tokio::time::sleep(Duration::from_millis(1)).await;
        batch.clear();
        mailbox.take(&mut batch);
        found.extend(batch.inputs.drain(..).filter_map(&wanted));
    }
    found
}

fn raft(term: u64) -> PeerMessage {
    PeerMessage { kind: Some(peer_message::Kind::Raft(RaftMessage { term, ..RaftMessage::default() })) }
}

fn term_from(input: Input, sender: u64) -> Option<u64> {
    match input {
        Input::Peer { from, message: PeerMessage { kind: Some(peer_message::Kind::Raft(raft)) } } if from == sender => {
            Some(raft.term)
        }
        _ => None,
    }
}

/// Repeats a message each way until one arrives, as raft does.
async fn wait_until_connected(one: &Peer, two: &Peer) {
    for (from, to) in [(one, two), (two, one)] {
        let deadline = Instant::now() + DEADLINE;
        loop {
            from.say(to.id, &raft(5));
            let mut batch = InputBatch::default();
            to.mailbox.take(&mut batch);
            if batch.inputs.into_iter().any(|input| term_from(input, from.id).is_some()) {
                break;
            }
            assert!(Instant::now() < deadline, "{} does not reach {}", from.id, to.id);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

async fn pair() -> (Peer, Peer) {
    let (one, two) = (peer(1).await, peer(2).await);
    let members = [member(1, &one.url), member(2, &two.url)];
    one.transport.refresh(&members, |_| false);
    two.transport.refresh(&members, |_| false);
    (one, two)
}

#[test]
fn messages_arrive_in_order_both_ways() {
    run(async {
        let (one, two) = pair().await;
        wait_until_connected(&one, &two).await;
        for term in 10..13 {
            one.say(2, &raft(term));
        }
        two.say(1, &raft(9));
        let from_one = |input| term_from(input, one.id).filter(|term| *term >= 10);
        assert_eq!(collect(&two.mailbox, 3, from_one).await, [10, 11, 12]);
        assert_eq!(collect(&one.mailbox, 1, |input| term_from(input, two.id).filter(|term| *term == 9)).await, [9]);
    });
}

#[test]
fn idle_connections_do_not_block_members() {
    run(async {
        let (one, two) = pair().await;
        let address = two.url.strip_prefix("http://").expect("plain");
        let mut silent = Vec::new();
        for _ in 0..2 * accept::CONNECTIONS_MAX {
            silent.push(TcpStream::connect(address).await.expect("connected"));
        }
        let began = Instant::now();
        wait_until_connected(&one, &two).await;
        assert!(began.elapsed() < accept::HEAD_TIMEOUT, "it waited for the silent ones to be cut");
        drop(silent);
    });
}

/// A copy of a member's directory is started at another address. If both processes were accepted in turns, writes through the real
/// member would hang. The later process ends and says why.
#[test]
fn a_duplicate_process_is_refused_while_the_first_is_connected() {
    run(async {
        let (one, two) = pair().await;
        wait_until_connected(&one, &two).await;
        let copy = peer(1).await;
        copy.transport.refresh(&[member(1, &copy.url), member(2, &two.url)], |_| false);
        let attempt = |from: &Peer| {
            let (addresses, route) = (vec![parse_url(&two.url).expect("a URL")], from.transport.route(2));
            async move { dial(&addresses, STREAM_PATH, &route, &plain()).await.map(drop) }
        };
        assert!(matches!(attempt(&copy).await, Err(DialError::DuplicateProcess)));
        one.say(2, &raft(9));
        assert_eq!(collect(&two.mailbox, 1, |input| term_from(input, 1).filter(|term| *term == 9)).await, [9]);
        one.transport.stop();
        one.serving.abort();
        let deadline = Instant::now() + DEADLINE;
        while attempt(&copy).await.is_err() {
            assert!(Instant::now() < deadline, "a member that was started anew is not heard");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
}

/// A member restarts, and a forgotten copy of its peer is the first to connect. If the copy kept that place, the real peer would exit.
#[test]
fn the_process_at_the_listed_url_displaces_a_copy_that_came_first() {
    run(async {
        let (one, two) = pair().await;
        wait_until_connected(&one, &two).await;
        let (real, [copy, third]) = (one.transport.config().process, [u64::MAX, u64::MAX - 1]);

        let connection = tokio::spawn(std::future::pending::<()>());
        two.transport.replace_main_reader(1, copy, super::transport::Task(connection.abort_handle()));
        assert!(two.transport.is_duplicate_process(1, third));
        assert!(!two.transport.is_duplicate_process(1, real));
    });
}

/// The URL of the member is corrected in an entry that no member has applied yet. The member must announce the URL from its own
/// flags as well as the one in the store: without its vote that entry may never commit.
#[test]
fn a_member_with_a_wrong_listed_url_advertises_its_own() {
    run(async {
        let one = peer(1).await;
        let two = peer_given(2, &TlsSettings::default(), |url| vec![url.to_owned()]).await;
        let members = [member(1, &one.url), member(2, "http://127.0.0.1:1")];
        one.transport.refresh(&members, |_| false);
        two.transport.refresh(&members, |_| false);
        wait_until_connected(&two, &one).await;
    });
}

async fn wait_until_measured(link: &Link) {
    let deadline = Instant::now() + DEADLINE;
    while link.counters().round_trip_seconds.count() == 0 {
        assert!(Instant::now() < deadline, "the way to a peer was not measured");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn the_round_trip_time_is_measured() {
    run(async {
        let (one, two) = pair().await;
        for (from, to) in [(&one, two.id), (&two, one.id)] {
            let link = from.transport.link(to).expect("a member");
            wait_until_measured(&link).await;
        }
    });
}

#[test]
fn clocks_of_peers_are_compared() {
    run(async {
        let (one, two) = pair().await;
        let link = one.transport.link(two.id).expect("a member");
        let ahead_seconds = || link.counters().clock_ahead_microseconds.get() as f64 / 1e6;
        wait_until_measured(&link).await;
        assert!(ahead_seconds().abs() < 1.0, "one clock is {} s ahead of itself", ahead_seconds());
        link.handle_probe(PeerProbe {
            sent_microseconds: 0,
            is_answer: true,
            unix_microseconds: 1,
            ..PeerProbe::default()
        });
        assert!(ahead_seconds() < -1e9, "a clock of 1970 is {} s ahead", ahead_seconds());
    });
}

#[test]
fn an_exited_peer_is_reported_once_and_reconnected() {
    run(async {
        let (one, two) = pair().await;
        wait_until_connected(&one, &two).await;
        let address = two.url.strip_prefix("http://").expect("a URL").to_owned();
        two.transport.stop();
        two.serving.abort();
        let _ = two.serving.await;
        let gone = |input| matches!(input, Input::PeerLost { peer: 2, refused: true }).then_some(());
        assert_eq!(collect(&one.mailbox, 1, gone).await.len(), 1);
        let listener = TcpListener::bind(&address).await.expect("listen again");
        let deadline = Instant::now() + DEADLINE;
        let found = tokio::time::timeout_at(deadline.into(), listener.accept()).await;
        assert!(found.is_ok_and(|accepted| accepted.is_ok()), "no new attempt came");
    });
}

#[test]
fn unsent_commands_are_rejected() {
    run(async {
        let (one, two) = pair().await;
        wait_until_connected(&one, &two).await;
        two.transport.stop();
        two.serving.abort();
        let _ = two.serving.await;
        let gone = |input| matches!(input, Input::PeerLost { peer: 2, refused: true }).then_some(());
        assert_eq!(collect(&one.mailbox, 1, gone).await.len(), 1);
        let commands = [7, 8].map(|id| Command { id, operation: None, ..Command::default() }).to_vec();
        let forward = Forward { incarnation: 3, sequence: 4, commands, term: 5, process: 6 };
        one.say(2, &PeerMessage { kind: Some(peer_message::Kind::Forward(forward)) });
        let rejected = |input| match input {
            Input::Peer { from: 2, message: PeerMessage { kind: Some(peer_message::Kind::ForwardRejected(back)) } } => {
                Some(back)
            }
            _ => None,
        };
        let expected = ForwardRejected { sequence: 4, leader: 0, ids: vec![7, 8], incarnation: 3 };
        assert_eq!(collect(&one.mailbox, 1, rejected).await, [expected]);
    });
}

#[test]
fn non_members_are_refused_with_the_reason() {
    run(async {
        let (_one, two) = pair().await;
        let addresses = [parse_url(&two.url).expect("URL")];
        for (route, reason) in [
            (Route { cluster_id: CLUSTER + 1, from: 1, to: 2, ..Route::default() }, "cluster ID mismatch"),
            (Route { cluster_id: CLUSTER, from: 1, to: 3, ..Route::default() }, "member ID mismatch"),
            (
                Route { cluster_id: CLUSTER, from: 7, to: 2, ..Route::default() },
                "the sender is not a member of the cluster",
            ),
        ] {
            match dial(&addresses, STREAM_PATH, &route, &plain()).await {
                Err(DialError::Rejected { status, .. }) => assert!(status.contains("412"), "{reason}: {status}"),
                other => panic!("{reason}: {other:?}"),
            }
        }
        let route = Route { cluster_id: CLUSTER, from: 1, to: 2, ..Route::default() };
        assert!(dial(&addresses, STREAM_PATH, &route, &plain()).await.is_ok());
    });
}

/// A forwarded command with so many transactions in each other.
fn forwarded_txns(levels: usize) -> Vec<u8> {
    let tags = [0x12, 0x1a, 0x22].into_iter().chain([0x12, 0x22].into_iter().cycle().take(2 * levels - 2));
    // Build the message back to front.
    let mut reversed = Vec::new();
    for tag in tags.collect::<Vec<u8>>().into_iter().rev() {
        let mut length = Vec::new();
        prost::encoding::encode_varint(reversed.len() as u64, &mut length);
        reversed.extend(length.iter().rev());
        reversed.push(tag);
    }
    reversed.reverse();
    reversed
}

#[test]
fn garbage_ends_the_connection_and_nothing_else() {
    run(async {
        let (one, two) = pair().await;
        let addresses = [parse_url(&two.url).expect("URL")];
        let route = Route { cluster_id: CLUSTER, from: 1, to: 2, ..Route::default() };
        let mut wrong_sum = frame(b"x").to_vec();
        wrong_sum[4] ^= 1;
        // Protobuf groups, which no member sends. A decoder skips nested groups recursively.
        let groups = frame(&vec![0x0b; 1 << 20]).to_vec();
        let nested = frame(&forwarded_txns(100_000)).to_vec();
        for garbage in [vec![0xff; 64], wrong_sum, frame(&[0xff; 9]).to_vec(), groups, nested] {
            let mut stream = dial(&addresses, STREAM_PATH, &route, &plain()).await.expect("dial").stream;
            stream.write_all(&garbage).await.expect("write");
            let end = tokio::time::timeout(DEADLINE, stream.read(&mut [0; 1])).await.expect("closed in time");
            assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
        }
        wait_until_connected(&one, &two).await;
    });
}

async fn request(url: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(url.strip_prefix("http://").expect("URL")).await.expect("connect");
    stream.write_all(request.as_bytes()).await.expect("write");
    let mut answer = Vec::new();
    tokio::time::timeout(DEADLINE, stream.read_to_end(&mut answer)).await.expect("in time").expect("read");
    String::from_utf8(answer).expect("text")
}

#[test]
fn tools_read_members_and_version() {
    run(async {
        let one = peer(1).await;
        let get = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        let members = request(&one.url, &get("/members")).await;
        let expected = format!("[{{\"id\":1,\"peerURLs\":[\"{}\"],\"name\":\"m1\"}}]\n", one.url);
        assert!(members.starts_with("HTTP/1.1 200") && members.ends_with(&expected), "{members}");
        let version = request(&one.url, &get("/version")).await;
        assert!(version.contains("{\"etcdserver\":\"3.7.5\",\"etcdcluster\":\"not_decided\""), "{version}");
        assert!(request(&one.url, &get("/raft")).await.starts_with("HTTP/1.1 405"));
        assert!(request(&one.url, &get("/raft/nowhere")).await.starts_with("HTTP/1.1 404"));
        let handle_probe = request(&one.url, &get("/raft/probing")).await;
        assert!(
            handle_probe.starts_with("HTTP/1.1 200") && handle_probe.contains("\r\n\r\n{\"OK\":true,\"Now\":\"20"),
            "{handle_probe}"
        );
        assert!(request(&one.url, &get("/downgrade/enabled")).await.ends_with("\r\n\r\nfalse"));
        let bare = format!("POST {STREAM_PATH} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
        let refused = request(&one.url, &bare).await;
        assert!(refused.starts_with("HTTP/1.1 412") && refused.ends_with("incompatible version\n"), "{refused}");
    });
}

/// The responses must have the texts by which etcd's members distinguish refusals.
#[test]
fn tools_ask_for_hashes_and_promotions() {
    run(async {
        let one = peer(1).await;
        let ask = async |method: &str, path: &str, rest: &str| {
            let text = format!("{method} /members/{path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{rest}");
            let answer = request(&one.url, &text).await;
            let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
            assert!(head.contains("x-etcd-cluster-id: "), "{head}");
            format!("{} {body}", &head["HTTP/1.1 ".len()..][..3])
        };
        let body = |text: &str| format!("Content-Length: {}\r\n\r\n{text}", text.len());
        let hashed = ask("GET", "hashkv", &body("{\"revision\":1}")).await;
        assert!(hashed.starts_with("200 {\"header\":{\"revision\":1},\"hash\":"), "{hashed}");
        assert_eq!(ask("GET", "hashkv", &body("{}")).await, hashed);
        let future = ask("GET", "hashkv", &body("{\"revision\":9}")).await;
        assert_eq!(future, "400 mvcc: required revision is a future revision\n");
        for broken in ["", "[1]", "{\"revision\":\"1\"}"] {
            assert_eq!(ask("GET", "hashkv", &body(broken)).await, "400 error unmarshalling request\n", "{broken}");
        }
        assert_eq!(ask("GET", "hashkv", &body(&" ".repeat(70_000))).await, "400 error reading body\n");
        let elsewhere = ask("GET", "hashkv", &format!("X-Etcd-Cluster-ID: 5\r\n{}", body("{}"))).await;
        assert_eq!(elsewhere, "412 cluster ID mismatch\n");
        assert_eq!(ask("POST", "hashkv", &body("{}")).await, "405 Method Not Allowed\n");
        assert_eq!(ask("GET", "promote/7", "\r\n").await, "405 Method Not Allowed\n");
        assert_eq!(ask("POST", "promote/x%0a", &body("")).await, "404 member x%0a not found in cluster\n");
        assert_eq!(ask("POST", "promote/9", &body("")).await, "404 membership: ID not found\n");
        assert_eq!(ask("POST", "promote/8", &body("")).await, "412 membership: can only promote a learner member\n");
        assert_eq!(ask("POST", "promote/7", &body("")).await, "403 etcdserver: permission denied\n");
        let promoted = ask("POST", "promote/7", &format!("Authorization: t.1\r\n{}", body(""))).await;
        assert!(promoted.starts_with("200 [{\"id\":1,"), "{promoted}");
    });
}

struct Certificates {
    directory: Directory,
    authority: CertificateAuthority,
}

impl Certificates {
    fn new(name: &str) -> Self {
        let (directory, authority) = (Directory::new(name), CertificateAuthority::new("members"));
        directory.write("ca.pem", authority.pem());
        Self { directory, authority }
    }

    /// Settings of a member whose certificate has this common name and these hosts.
    fn settings(&self, common_name: &str, hosts: &[&str]) -> TlsSettings {
        let leaf = self.authority.sign(&Wanted::new(common_name, hosts));
        TlsSettings {
            cert_file: Some(self.directory.write(&format!("{common_name}.pem"), leaf.certificate)),
            key_file: Some(self.directory.write(&format!("{common_name}.key"), leaf.key)),
            trusted_ca_file: Some(self.directory.path().join("ca.pem")),
            client_cert_auth: true,
            ..TlsSettings::default()
        }
    }
}

#[test]
fn members_talk_over_tls_both_ways() {
    run(async {
        let certificates = Certificates::new("peers");
        let one = peer_with(1, &certificates.settings("one", &["127.0.0.1"])).await;
        let two = peer_with(2, &certificates.settings("two", &["127.0.0.1"])).await;
        let members = [member(1, &one.url), member(2, &two.url)];
        one.transport.refresh(&members, |_| false);
        two.transport.refresh(&members, |_| false);
        wait_until_connected(&one, &two).await;
        // Larger than any buffer on the way: what is held back must be flushed.
        let terms: Vec<u64> = (10..2_010).collect();
        for &term in &terms {
            one.say(2, &raft(term));
        }
        let from_one = |input| term_from(input, one.id).filter(|term| *term >= 10);
        assert_eq!(collect(&two.mailbox, terms.len(), from_one).await, terms);
    });
}

/// Connects a member with the TLS settings `from` to a member with the settings `to`, and returns the result.
async fn attempt(from: &TlsSettings, to: &TlsSettings) -> Result<(), String> {
    attempt_at(STREAM_PATH, from, to).await
}

async fn attempt_at(path: &str, from: &TlsSettings, to: &TlsSettings) -> Result<(), String> {
    let two = peer_with(2, to).await;
    two.transport.refresh(&[member(1, "https://127.0.0.1:1"), member(2, &two.url)], |_| false);
    let addresses = [parse_url(&two.url).expect("URL")];
    let route = Route { cluster_id: CLUSTER, from: 1, to: 2, ..Route::default() };
    let dialer = TlsDialer::new(from, Protocol::Http1).expect("TLS");
    let dialed = tokio::time::timeout(DEADLINE, dial(&addresses, path, &route, &dialer)).await.expect("in time");
    two.serving.abort();
    two.transport.stop();
    dialed.map(drop).map_err(|error| error.to_string())
}

#[test]
fn members_are_judged_by_their_certificates() {
    run(async {
        let certificates = Certificates::new("judged");
        let one = certificates.settings("one", &["127.0.0.1"]);
        let two = certificates.settings("two", &["127.0.0.1"]);
        assert_eq!(attempt(&one, &two).await, Ok(()));

        let named = |names: &[&str], settings: &TlsSettings| TlsSettings {
            allowed_common_names: names.iter().map(|&name| name.to_owned()).collect(),
            ..settings.clone()
        };
        assert_eq!(attempt(&one, &named(&["one", "other"], &two)).await, Ok(()));
        let refused = "remote error: tls: bad certificate";
        assert_eq!(attempt(&one, &named(&["two"], &two)).await, Err(refused.to_owned()), "judged by the listener");
        let refused = "client certificate authentication failed";
        assert_eq!(attempt(&named(&["one"], &one), &two).await, Err(refused.to_owned()), "judged by the dialer");

        let elsewhere = certificates.settings("elsewhere", &["10.9.8.7"]);
        let closed = "the peer closed the connection right after the TLS handshake; its log says why";
        assert_eq!(attempt(&elsewhere, &two).await, Err(closed.to_owned()), "comes from another address");
        let unchecked = TlsSettings { skip_client_san_verification: true, ..two.clone() };
        assert_eq!(attempt(&elsewhere, &unchecked).await, Ok(()));
        assert_eq!(
            attempt(&one, &elsewhere).await,
            Err("tls: failed to verify certificate: x509: certificate is valid for 10.9.8.7, not 127.0.0.1".to_owned())
        );

        let strangers = Certificates::new("strangers");
        let stranger = strangers.settings("one", &["127.0.0.1"]);
        assert_eq!(
            attempt(&stranger, &two).await,
            Err("tls: failed to verify certificate: x509: certificate signed by unknown authority".to_owned())
        );
        let trusting = TlsSettings { trusted_ca_file: two.trusted_ca_file.clone(), ..stranger };
        assert_eq!(attempt(&trusting, &two).await, Err("remote error: tls: unknown certificate authority".to_owned()));
    });
}
