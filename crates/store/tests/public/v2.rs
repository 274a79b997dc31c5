//! The golden scripts of `testdata/v2`: requests to the v2 tree and, below each, indented by two spaces, what comes of
//! them.
//!
//! `put|post|delete PATH [FIELD=VALUE…]`, `get PATH [recursive]`, `watch NAME PATH [recursive] [stream] [since=N]`,
//! `take NAME`, `at SECONDS` (what the clocks say), `term N`, `expire [term=N]`, `many N` (sets of /many),
//! `checkpoint`, `crash` (opens the last checkpoint and applies the rest again), `snapshot` (goes on in a store that
//! received one). Every step is done by a second store as well, from the same entries: their digests have to agree.
//! With `RECORD=1` in the environment the outputs are written anew.

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::{Member, PutRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{
    Command, CommandBatch, ConfState, FeatureLevelSet, V2Change, V2Expire, V2Node, V2Record, v2_change,
};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use quorate_store::v2::{
    DEPTH_MAX, Event, Fault, Image, KEYS, Replay, WatchPoll, WatchSpec, Watcher, clean, count_nodes, level_of,
};
use quorate_testing::MemoryDisk;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const CONFIG: StoreConfig = StoreConfig { revlog: RevLogConfig { segment_bytes: 512, buffer_bytes: 128 } };
/// What the clocks say at the beginning, seconds since 1970.
const START_S: i64 = 1_800_000_000;

fn bootstrap() -> Bootstrap {
    let member = Member { id: 1, name: "one".to_owned(), ..Member::default() };
    Bootstrap { members: vec![member], conf_state: ConfState { voters: vec![1], ..ConfState::default() } }
}

fn open(disk: &Arc<MemoryDisk>) -> Store {
    Store::open(disk.clone(), "store", CONFIG, bootstrap()).unwrap()
}

struct Machine {
    disk: Arc<MemoryDisk>,
    store: Option<Store>,
    twin: Store,
    entries: Vec<(u64, u64, Bytes)>,
    watchers: BTreeMap<String, (Watcher, Arc<AtomicBool>)>,
    now_s: i64,
    term: u64,
}

fn shown(path: &[u8]) -> String {
    let path = String::from_utf8_lossy(path.strip_prefix(KEYS).unwrap_or(path)).into_owned();
    if path.is_empty() { "/".to_owned() } else { path }
}

fn image(image: &Image) -> String {
    let mut text = shown(&image.path);
    if image.dir {
        text += " dir";
    }
    if let Some(value) = &image.value {
        let _ = write!(text, "={}", String::from_utf8_lossy(value));
    }
    let _ = write!(text, " @{} created {}", image.modified_index, image.created_index);
    if let Some(expiration_ns) = image.expiration_ns {
        let _ = write!(text, " dies at {} ttl {}", expiration_ns / 1_000_000_000 - START_S, image.ttl_s);
    }
    for child in &image.children {
        for line in self::image(child).lines() {
            let _ = write!(text, "\n  {line}");
        }
    }
    text
}

fn event(event: &Event) -> String {
    let mut text = format!("{} {}", event.action.name(), image(&event.node));
    if let Some(prev) = &event.prev_node {
        let _ = write!(text, "\n  was {}", image(prev));
    }
    if event.refresh {
        text += "\n  a refresh";
    }
    text
}

fn fault(fault: &Fault) -> String {
    format!("{} {:?}: {} [{}]", fault.code.number(), fault.code, shown(&fault.cause), fault.index)
}

fn path_of(word: &str) -> Vec<u8> {
    clean(&[KEYS, b"/", word.as_bytes()].concat())
}

impl Machine {
    fn new() -> Self {
        let disk = Arc::new(MemoryDisk::new());
        let store = Some(open(&disk));
        let twin = open(&Arc::new(MemoryDisk::new()));
        Self { disk, store, twin, entries: Vec::new(), watchers: BTreeMap::new(), now_s: START_S, term: 1 }
    }

    fn store(&mut self) -> &mut Store {
        self.store.as_mut().expect("the store is open")
    }

    fn now_ns(&self) -> i64 {
        self.now_s * 1_000_000_000
    }

    fn apply(&mut self, operation: Operation) -> String {
        let command = Command { id: 1, operation: Some(operation), ..Command::default() };
        let batch = Bytes::from(CommandBatch { commands: vec![command] }.encode_to_vec());
        let (index, term) = (self.entries.len() as u64 + 1, self.term);
        self.entries.push((index, term, batch.clone()));
        let outcome = self.store().apply_commands(index, term, batch.clone(), &|_| true).unwrap();
        self.twin.apply_commands(index, term, batch, &|_| false).unwrap();
        let digest = self.store().reader().stats().digest;
        assert_eq!(digest, self.twin.reader().stats().digest, "two members part");
        let (_, reply) = outcome.replies.into_iter().next().expect("the caller waits here");
        match reply.unwrap().body {
            ReplyBody::V2(answer) => match answer.outcome {
                Ok(made) => event(&made),
                Err(why) => fault(&why),
            },
            _ => format!("index {}", self.store().reader().v2().index()),
        }
    }

    fn change(&self, method: v2_change::Method, words: &[&str]) -> V2Change {
        let mut change = V2Change { path: path_of(words[0]).into(), time_ns: self.now_ns(), ..V2Change::default() };
        change.set_method(method);
        for word in &words[1..] {
            let (name, value) = word.split_once('=').unwrap_or((word, "true"));
            let bytes = Bytes::copy_from_slice(value.as_bytes());
            match name {
                "value" => change.value = bytes,
                "prevValue" => change.prev_value = bytes,
                "prevIndex" => change.prev_index = value.parse().unwrap(),
                "prevExist" => change.prev_exist = Some(value == "true"),
                "dir" => change.dir = true,
                "recursive" => change.recursive = true,
                "refresh" => change.refresh = true,
                "ttl" => change.expiration_ns = self.now_ns() + value.parse::<i64>().unwrap() * 1_000_000_000,
                "expiration" => change.expiration_ns = value.parse().unwrap(),
                _ => panic!("no field {name}"),
            }
        }
        change
    }

    fn run(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        let option = |name: &str| words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        let method = match words[0] {
            "put" => Some(v2_change::Method::Put),
            "post" => Some(v2_change::Method::Post),
            "delete" => Some(v2_change::Method::Delete),
            _ => None,
        };
        if let Some(method) = method {
            let change = self.change(method, &words[1..]);
            return self.apply(Operation::V2Change(Box::new(change)));
        }
        match words[0] {
            "get" => {
                let now_ns = self.now_ns();
                let recursive = words.contains(&"recursive");
                match self.store().reader().v2().get(&path_of(words[1]), recursive, now_ns) {
                    (_, Ok(found)) => image(&found),
                    (_, Err(why)) => fault(&why),
                }
            }
            "watch" => {
                let spec = WatchSpec {
                    path: path_of(words[2]),
                    recursive: words.contains(&"recursive"),
                    stream: words.contains(&"stream"),
                    since: option("since").map_or(0, |since| since.parse().unwrap()),
                };
                let woken = Arc::new(AtomicBool::new(false));
                let flag = woken.clone();
                match self.store().reader().v2().watch(&spec, Box::new(move || flag.store(true, Ordering::SeqCst))) {
                    Ok(watcher) => {
                        let text = format!("from index {}", watcher.index);
                        self.watchers.insert(words[1].to_owned(), (watcher, woken));
                        text
                    }
                    Err(why) => fault(&why),
                }
            }
            "take" => {
                let (watcher, woken) = &self.watchers[words[1]];
                let mut text = if woken.swap(false, Ordering::SeqCst) { "woken\n" } else { "" }.to_owned();
                loop {
                    match watcher.take() {
                        WatchPoll::Event(found) => text += &(event(&found) + "\n"),
                        WatchPoll::Nothing => return text + "waits",
                        WatchPoll::End => return text + "ended",
                    }
                }
            }
            "watchers" => self.store().reader().v2().stats().watchers.to_string(),
            "drop" => {
                self.watchers.remove(words[1]).expect("the watcher exists");
                String::new()
            }
            "at" => {
                self.now_s = START_S + words[1].parse::<i64>().unwrap();
                String::new()
            }
            "term" => {
                self.term = words[1].parse().unwrap();
                String::new()
            }
            "expire" => {
                let term = option("term").map_or(self.term, |term| term.parse().unwrap());
                self.apply(Operation::V2Expire(V2Expire { time_ns: self.now_ns(), term }))
            }
            "many" => {
                let count: usize = words[1].parse().unwrap();
                let mut last = String::new();
                for number in 0..count {
                    let value = format!("value={number}");
                    let change = self.change(v2_change::Method::Put, &["/many", &value]);
                    last = self.apply(Operation::V2Change(Box::new(change)));
                }
                last
            }
            "checkpoint" => {
                self.store().checkpoint().unwrap();
                String::new()
            }
            "crash" => {
                self.watchers.clear();
                self.store = None;
                let mut store = open(&self.disk);
                let applied = store.position().applied_index;
                for (index, term, batch) in self.entries.iter().filter(|(index, ..)| *index > applied) {
                    store.apply_commands(*index, *term, batch.clone(), &|_| false).unwrap();
                }
                let (stats, expected) = (store.reader().stats(), self.twin.reader().stats());
                assert_eq!((stats.digest, stats.live_bytes), (expected.digest, expected.live_bytes));
                let text = format!("index {}", store.reader().v2().index());
                self.store = Some(store);
                text
            }
            "snapshot" => {
                let mut source = self.store().snapshot().source().unwrap();
                let disk = Arc::new(MemoryDisk::new());
                let mut store = open(&disk);
                let mut sink = store.receive().unwrap();
                while let Some(piece) = source.next().unwrap() {
                    sink.write(&piece).unwrap();
                }
                store.install(sink.finish().unwrap()).unwrap();
                let text = format!("index {}", store.reader().v2().index());
                (self.disk, self.store) = (disk, Some(store));
                self.watchers.clear();
                text
            }
            other => panic!("no command {other}"),
        }
    }
}

#[test]
fn every_script_is_answered_as_written() {
    let record = std::env::var_os("RECORD").is_some_and(|value| value == "1");
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/v2");
    let mut paths: Vec<_> = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        let expected = std::fs::read_to_string(&path).unwrap();
        assert!(expected.starts_with("# "), "{} opens with a sentence of why", path.display());
        let mut machine = Machine::new();
        let mut produced = String::new();
        for line in expected.lines().filter(|line| !line.starts_with("  ")) {
            produced += &format!("{line}\n");
            if !line.is_empty() && !line.starts_with('#') {
                for answer in machine.run(line).lines() {
                    produced += &format!("  {answer}\n");
                }
            }
        }
        if record {
            std::fs::write(&path, produced).unwrap();
        } else {
            assert_eq!(expected, produced, "{}", path.display());
        }
    }
}

/// A slow stream costs no more than its bounds, and is ended then; ten thousand that wait once are woken once.
#[test]
fn slow_and_many_watchers_are_bounded() {
    let mut machine = Machine::new();
    let wake = || Box::new(|| {}) as Box<dyn Fn() + Send + Sync>;
    let spec = WatchSpec { path: path_of("/many"), recursive: false, stream: true, since: 0 };
    let reader = machine.store().reader();
    let slow = reader.v2().watch(&spec, wake()).unwrap();
    let once = WatchSpec { stream: false, ..spec };
    let many: Vec<_> = (0..10_000).map(|_| reader.v2().watch(&once, wake()).unwrap()).collect();
    assert_eq!(reader.v2().stats().watchers, 10_001);
    machine.run("many 1");
    assert_eq!(reader.v2().stats().watchers, 1);
    assert!(
        many.iter().all(|watcher| matches!(watcher.take(), WatchPoll::Event(_)) && watcher.take() == WatchPoll::End)
    );
    machine.run("many 200");
    assert_eq!(reader.v2().stats().watchers, 0);
    let mut taken = 0;
    while let WatchPoll::Event(_) = slow.take() {
        taken += 1;
    }
    assert_eq!((taken, slow.take()), (quorate_store::v2::STREAM_EVENTS_MAX, WatchPoll::End));
}

/// Each watcher stays below its own bound, and together they would hold everything that is written.
#[test]
fn watchers_that_take_nothing_share_a_bound() {
    let mut machine = Machine::new();
    let reader = machine.store().reader();
    let watch = |key: &str| {
        let spec = WatchSpec { path: path_of(key), recursive: false, stream: true, since: 0 };
        reader.v2().watch(&spec, Box::new(|| {})).unwrap()
    };
    let value = "x".repeat(1 << 20);
    let per_sweep = quorate_store::v2::SWEEP_BYTES / value.len();
    let (idle, reading) = (watch("/idle"), watch("/0"));

    let mut unread = Vec::new();
    for number in 0..3 * per_sweep {
        unread.push(watch(&format!("/{number}")));
        machine.run(&format!("put /{number} value={value}"));
        assert_eq!(matches!(reading.take(), WatchPoll::Event(_)), number == 0);
    }

    let kept: Vec<bool> = unread.iter().map(|watcher| watcher.take() != WatchPoll::End).collect();
    assert!(kept[..per_sweep].iter().all(|kept| !kept) && kept[2 * per_sweep..].iter().all(|kept| *kept), "{kept:?}");
    assert_eq!((idle.take(), reading.take()), (WatchPoll::Nothing, WatchPoll::Nothing));
}

/// A path of 30,000 names once ended every member that showed or dropped it: the stack was too small.
#[test]
fn a_key_has_a_bounded_number_of_names() {
    let mut machine = Machine::new();
    let deep = "/a".repeat(DEPTH_MAX - 1);
    assert!(machine.run(&format!("put {deep} dir")).starts_with("set"));
    assert!(machine.run("get / recursive").contains(&deep));
    for line in [format!("put {deep}/a value=1"), format!("put {} value=1", "/b".repeat(30_000))] {
        let answer = machine.run(&line);
        assert!(answer.contains("at most 999 names"), "{answer}");
    }
    machine.run("delete /a recursive");
    assert!(machine.run(&format!("post {deep}")).contains("at most 999 names"));
}

/// Members of the previous release get whole paths. Later, a checkpoint is about as large as the names in the tree.
#[test]
fn a_checkpoint_repeats_no_long_path_from_level_6_on() {
    let mut machine = Machine::new();
    let deep = format!("/{}", "n".repeat(60)).repeat(200);
    for key in [format!("/a{deep}/x"), format!("/a{deep}/y/z"), format!("/a{deep}y"), format!("/b{deep}"), "/c".into()]
    {
        assert!(machine.run(&format!("put {key} value=1 ttl=100")).starts_with("set"));
    }
    let listing = machine.run("get / recursive");

    for level in [FeatureLevel::V0_5, FeatureLevel::V0_8] {
        machine.apply(Operation::FeatureLevelSet(FeatureLevelSet { level: level.0, timeline: 1 }));
        let record = machine.store().snapshot().checkpoint.v2.unwrap();
        let path_bytes: usize = record.nodes.iter().map(|node| node.path.len()).sum();
        if level == FeatureLevel::V0_8 {
            assert!(path_bytes < 3 * deep.len(), "{path_bytes}");
            assert_eq!(level_of(&record), level);
        } else {
            assert!(record.nodes.iter().all(|node| node.shared_bytes == 0 && node.path.starts_with(KEYS)));
        }
        assert_eq!(count_nodes(&record, b"/1/b/"), 200);
        assert_eq!(Replay::begin(record.clone()).record().nodes, record.nodes);

        for step in ["checkpoint", "crash", "snapshot"] {
            machine.run(step);
            assert!(machine.run("get / recursive") == listing, "{level:?}, {step}");
        }
    }

    machine.now_s += 101;
    machine.run("expire");
    assert!(!machine.run("get / recursive").contains("=1"));
}

#[test]
fn an_imported_tree_loses_only_the_nodes_that_have_no_place() {
    let node = |path: &str| V2Node { path: path.to_owned().into(), dir: !path.ends_with('f'), ..V2Node::default() };
    let deepest = format!("/1{}", "/d".repeat(DEPTH_MAX - 1));
    let mut paths = vec!["/1/a", "/1/ab", "", "/1/a/f", "/1/a/f/g", "/1/none/f", "/1/a", "bare", "/1/ab/f", "/2"];
    let too_deep = format!("{deepest}/d");
    paths.extend((2..=DEPTH_MAX + 1).map(|names| &too_deep[..2 * names]));

    let record =
        Replay::begin(V2Record { nodes: paths.into_iter().map(node).collect(), ..V2Record::default() }).record();
    let kept: Vec<_> = record.nodes.iter().map(|node| String::from_utf8_lossy(&node.path)).collect();
    assert_eq!(kept[..5], ["/1", "/1/a", "/1/a/f", "/1/ab", "/1/ab/f"]);
    assert_eq!(kept[5 + DEPTH_MAX - 2..], [&deepest, "/2"]);
}

#[test]
fn a_large_checkpoint_waits_for_changes_of_its_size() {
    let mut machine = Machine::new();
    let value = "x".repeat(1 << 20);
    for number in 0..8 {
        assert!(machine.store().is_checkpoint_worthwhile());
        machine.run(&format!("put /large/{number} value={value}"));
    }
    // The events hold the values once more.
    machine.run("checkpoint");
    machine.run("crash");
    let mut puts = 0;
    while !machine.store().is_checkpoint_worthwhile() {
        assert!(!machine.store().awaits_checkpoint());
        machine.apply(Operation::Put(PutRequest {
            key: "a".into(),
            value: value.clone().into(),
            ..PutRequest::default()
        }));
        puts += 1;
    }
    assert!((12..=13).contains(&puts), "{puts}");

    machine.run("checkpoint");
    machine.run("delete /large recursive");
    assert!(!machine.store().is_checkpoint_worthwhile());
    machine.run("many 1000");
    assert!(machine.store().is_checkpoint_worthwhile());
}
