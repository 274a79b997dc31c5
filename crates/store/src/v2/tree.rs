//! The operations on the v2 tree, and their errors. They have the same result on every member.

use super::children::Children;
use super::event::{Action, Event, Image};
use super::fault::{Code, Fault};
use super::history::History;
use super::node::{Content, Depth, Node};
use super::path::{DEPTH_MAX, ancestry, cleaned, is_too_deep, join, names, split};
use super::record::member_path;
use super::shared_path::SharedPath;
use super::{ChangeOutcome, Hub, KEYS, Stats};
use bytes::Bytes;
use quorate_proto::quoratepb::V2Change;
use quorate_proto::quoratepb::v2_change::Method;
use std::collections::BTreeSet;
use std::sync::Arc;

/// An expiration time before this one (2000-01-01) is the result of an overflow, and means that the node never expires.
const EXPIRATION_NS_MIN: i64 = 946_684_800_000_000_000;
/// A deadline has its own copy of a path up to this length, for which a node's fixed share of the quota pays.
const COPIED_PATH_BYTES_MAX: usize = 128;
/// Digits of an in-order key.
const IN_ORDER_DIGITS: usize = 20;

/// The replicated tree.
#[derive(Debug)]
pub(crate) struct Tree {
    root: Node,
    index: u64,
    /// The bytes that the nodes count toward the quota.
    bytes: u64,
    /// The expiration time and path of every node that has a TTL.
    deadlines: BTreeSet<(i64, SharedPath)>,
    history: History,
    /// The tree's clock at its newest command, ns since 1970; 0: it has none yet.
    pub(crate) time_ns: i64,
}

/// The path and contents that a change writes.
struct NodeWrite<'a> {
    path: &'a [u8],
    value: &'a Bytes,
    dir: bool,
    refresh: bool,
    /// 0: never.
    expiration_ns: i64,
    now_ns: i64,
}

/// The subtree that an event removed. The watchers within it must be notified.
type Removed = Option<Node>;

impl Tree {
    pub(super) fn empty() -> Self {
        let mut root = Node::directory(0);
        let children = root.children_mut().expect("the root is a directory");
        children.get_or_insert_with(&KEYS[1..], || Node::directory(0));
        Self { root, index: 0, bytes: 0, deadlines: BTreeSet::new(), history: History::default(), time_ns: 0 }
    }

    /// Returns the top-level directories, for loading. [`Self::finish_load`] must follow.
    pub(super) fn top_level(&mut self) -> &mut Children {
        self.root.children_mut().expect("the root is a directory")
    }

    pub(super) fn finish_load(&mut self, index: u64, history: History) {
        let (mut bytes, mut deadlines) = (0, BTreeSet::new());
        self.walk(&mut |path, node| {
            // Every tree has the directory of the keys, so it is free.
            if path != KEYS {
                bytes += node.bytes(split(path).1);
            }
            if node.expiration_ns != 0 {
                deadlines.insert((node.expiration_ns, self.shared(path)));
            }
        });
        (self.index, self.history, self.bytes, self.deadlines) = (index, history, bytes, deadlines);
    }

    /// Everything but the root, parents first.
    pub(super) fn walk(&self, visit: &mut dyn FnMut(&[u8], &Node)) {
        for (name, child) in self.root.children().into_iter().flat_map(Children::iter) {
            child.walk(&mut join(b"/", name), visit);
        }
    }

    pub(super) fn history(&self) -> &History {
        &self.history
    }

    /// Returns the index of the newest change.
    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// Returns the bytes that the nodes count toward the quota.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes of the values in the newest events.
    pub(crate) fn history_bytes(&self) -> u64 {
        self.history.values_bytes() as u64
    }

    /// Returns the earliest expiration time, in ns since 1970.
    pub(crate) fn next_deadline_ns(&self) -> Option<i64> {
        self.deadlines.first().map(|&(deadline_ns, _)| deadline_ns)
    }

    fn fault(&self, code: Code, cause: impl Into<Vec<u8>>) -> Fault {
        Fault { code, cause: cause.into(), index: self.index }
    }

    fn find_mut(&mut self, path: &[u8]) -> Option<&mut Node> {
        let mut node = &mut self.root;
        for name in names(path) {
            node = node.children_mut()?.get_mut(name)?;
        }
        Some(node)
    }

    /// The node of a clean path.
    fn find(&self, path: &[u8]) -> Result<&Node, Fault> {
        let mut node = &self.root;
        let mut parent: &[u8] = b"/";
        for own in ancestry(path).skip(1) {
            let Some(children) = node.children() else {
                return Err(self.fault(Code::NotDirectory, parent));
            };
            let Some(child) = children.get(split(own).1) else {
                return Err(self.fault(Code::KeyNotFound, own));
            };
            (node, parent) = (child, own);
        }
        Ok(node)
    }

    /// Refuses changes to the root and to `/1`, which are read-only.
    fn check_writable(&self, path: &[u8]) -> Result<(), Fault> {
        if path == b"/" || path == KEYS {
            return Err(self.fault(Code::RootReadOnly, *b"/"));
        }
        Ok(())
    }

    /// Reads a node.
    pub(crate) fn get(&self, path: &[u8], recursive: bool, now_ns: i64) -> Result<Image, Fault> {
        let path = cleaned(path);
        let depth = if recursive { Depth::All } else { Depth::Children };
        Ok(self.find(&path)?.image(&path, depth, now_ns))
    }

    /// Returns whether the result of [`Self::get`] has at most `bytes_max` bytes, without building it.
    pub(crate) fn get_fits(&self, path: &[u8], recursive: bool, bytes_max: usize) -> bool {
        let path = cleaned(path);
        let depth = if recursive { Depth::All } else { Depth::Children };
        self.find(&path).ok().is_none_or(|node| node.bytes_after_image(path.len(), depth, bytes_max).is_some())
    }

    /// A file's content.
    pub(crate) fn value(&self, path: &[u8]) -> Option<&Bytes> {
        self.find(path).ok()?.value()
    }

    /// Applies a client's change, and notifies its watchers.
    pub(crate) fn change(&mut self, change: &V2Change, hub: &Hub, stats: &Stats) -> ChangeOutcome {
        let path = cleaned(&change.path);
        let node_write = NodeWrite {
            path: &path,
            value: &change.value,
            dir: change.dir,
            refresh: change.refresh,
            expiration_ns: if change.expiration_ns < EXPIRATION_NS_MIN { 0 } else { change.expiration_ns },
            now_ns: change.time_ns,
        };
        let compares = change.prev_index > 0 || !change.prev_value.is_empty();
        let (action, done) = match (change.method(), change.prev_exist) {
            (Method::Post, _) => (Action::Create, self.create_in_order(&node_write)),
            (Method::Put, Some(false)) => (Action::Create, self.create(&node_write, Action::Create)),
            (Method::Put, Some(true)) if !compares => (Action::Update, self.update(&node_write)),
            (Method::Put, _) if compares => (Action::CompareAndSwap, self.compare_and_swap(&node_write, change)),
            (Method::Put, _) => (Action::Set, self.set(&node_write)),
            (Method::Delete, _) if compares => (Action::CompareAndDelete, self.compare_and_delete(&node_write, change)),
            (Method::Delete, _) => (Action::Delete, self.delete(&node_write, change.recursive)),
        };
        stats.count(action, done.is_ok());
        let outcome = done.map(|(event, removed)| self.record_event(event, removed.as_ref(), hub));
        ChangeOutcome { index: self.index, outcome }
    }

    /// Removes the nodes that expire by `now_ns`, the earliest first.
    pub(crate) fn expire(&mut self, now_ns: i64, hub: &Hub, stats: &Stats) -> Vec<Arc<Event>> {
        let mut events = Vec::new();
        while let Some((deadline_ns, path)) = self.deadlines.first()
            && *deadline_ns <= now_ns
        {
            let path = path.bytes().into_owned();
            let node = self.take(&path).expect("deadlines name only nodes of the tree");
            let event = self.removal(Action::Expire, &path, &node, now_ns);
            stats.count(Action::Expire, true);
            events.push(self.record_event(event, Some(&node), hub));
        }
        events
    }

    /// Moves every deadline by the same amount.
    pub(crate) fn shift(&mut self, by_ns: i64) {
        for (deadline_ns, path) in std::mem::take(&mut self.deadlines) {
            // A deadline of 0 would mean "never".
            let deadline_ns = deadline_ns.saturating_add(by_ns).max(1);
            self.find_mut(&path.bytes()).expect("deadlines name only nodes of the tree").expiration_ns = deadline_ns;
            self.deadlines.insert((deadline_ns, path));
        }
    }

    /// Raises the index and forgets all events, so that watchers of earlier indexes are told to read again.
    pub(crate) fn skip_to(&mut self, index: u64) {
        (self.index, self.history) = (index, History::default());
    }

    /// Counts a change of a member's record in the index. etcd keeps those records in the tree, and this store keeps them
    /// elsewhere.
    pub(crate) fn note_member(&mut self, id: u64) {
        self.note(member_path(id));
    }

    /// See [`Self::note_member`].
    pub(crate) fn note_version(&mut self) {
        self.note(Bytes::from_static(b"/0/version"));
    }

    pub(super) fn note(&mut self, path: Bytes) {
        self.index += 1;
        let node = Image { path, modified_index: self.index, created_index: self.index, ..Image::default() };
        self.history.add(Arc::new(Event { action: Action::Set, node, prev_node: None, refresh: false }));
    }

    fn record_event(&mut self, event: Event, removed: Option<&Node>, hub: &Hub) -> Arc<Event> {
        self.index += 1;
        assert_eq!(event.index(), self.index, "an event bears the index that it makes");
        let event = Arc::new(event);
        self.history.add(event.clone());
        if !event.refresh {
            hub.notify(&event, removed);
        }
        event
    }

    // --- Operations: each changes the tree and returns the event for the next index, or fails and changes nothing ---

    fn set(&mut self, node_write: &NodeWrite<'_>) -> Result<(Event, Removed), Fault> {
        if !node_write.refresh {
            return self.create(node_write, Action::Set);
        }
        let kept = self.find(node_write.path)?.value().cloned().unwrap_or_default();
        let (event, removed) = self.create(&NodeWrite { value: &kept, ..*node_write }, Action::Set)?;
        Ok((Event { refresh: true, ..event }, removed))
    }

    fn create_in_order(&mut self, node_write: &NodeWrite<'_>) -> Result<(Event, Removed), Fault> {
        let name = format!("{:0width$}", self.index + 1, width = IN_ORDER_DIGITS);
        let path = join(node_write.path, name.as_bytes());
        self.create(&NodeWrite { path: &path, ..*node_write }, Action::Create)
    }

    /// Makes a node with the directories on the way; a set replaces a file.
    fn create(&mut self, node_write: &NodeWrite<'_>, action: Action) -> Result<(Event, Removed), Fault> {
        let path = node_write.path;
        self.check_writable(path)?;
        let prev_node = match self.find(path) {
            Ok(node) if action == Action::Set && !node.is_directory() => {
                Some(node.image(path, Depth::Node, node_write.now_ns))
            }
            Ok(_) if action == Action::Set => return Err(self.fault(Code::NotFile, path)),
            Ok(_) => return Err(self.fault(Code::NodeExists, path)),
            Err(fault) if fault.code == Code::KeyNotFound => None,
            Err(fault) => return Err(fault),
        };
        if is_too_deep(path) {
            return Err(self.fault(Code::TooDeep, format!("a key has at most {} names", DEPTH_MAX - 1)));
        }
        let next = self.index + 1;
        let content = if node_write.dir {
            Content::Directory(Box::default())
        } else {
            // Copy the value, because the command's bytes would keep its whole batch in memory.
            Content::File(Bytes::copy_from_slice(node_write.value))
        };
        let node = Node { content, modified_index: next, created_index: next, expiration_ns: node_write.expiration_ns };
        let image = node.image(path, Depth::Node, node_write.now_ns);
        let before_ns = prev_node.as_ref().and_then(|before| before.expiration_ns).unwrap_or(0);
        let (parent, name) = split(path);
        self.bytes += node.bytes(name);
        if prev_node.is_some() {
            let replaced = std::mem::replace(self.find_mut(path).expect("found before"), node);
            self.bytes -= replaced.bytes(name);
            self.move_deadline(path, before_ns, node_write.expiration_ns);
            return Ok((Event { action, node: image, prev_node, refresh: false }, None));
        }
        let mut at = &mut self.root;
        for name in names(parent) {
            let children = at.children_mut().expect("find went this way");
            at = children.get_or_insert_with(name, || {
                let directory = Node::directory(next);
                self.bytes += directory.bytes(name);
                directory
            });
        }
        at.children_mut().expect("find went this way").get_or_insert_with(name, || node);
        self.move_deadline(path, 0, node_write.expiration_ns);
        Ok((Event { action, node: image, prev_node, refresh: false }, None))
    }

    fn update(&mut self, node_write: &NodeWrite<'_>) -> Result<(Event, Removed), Fault> {
        self.check_writable(node_write.path)?;
        if self.find(node_write.path)?.is_directory() && !node_write.value.is_empty() {
            return Err(self.fault(Code::NotFile, node_write.path));
        }
        Ok((self.write(node_write, Action::Update), None))
    }

    fn compare_and_swap(&mut self, node_write: &NodeWrite<'_>, change: &V2Change) -> Result<(Event, Removed), Fault> {
        self.check_writable(node_write.path)?;
        self.compare(node_write.path, change)?;
        Ok((self.write(node_write, Action::CompareAndSwap), None))
    }

    fn compare_and_delete(&mut self, node_write: &NodeWrite<'_>, change: &V2Change) -> Result<(Event, Removed), Fault> {
        self.compare(node_write.path, change)?;
        Ok(self.remove(Action::CompareAndDelete, node_write))
    }

    fn delete(&mut self, node_write: &NodeWrite<'_>, recursive: bool) -> Result<(Event, Removed), Fault> {
        self.check_writable(node_write.path)?;
        if let Some(children) = self.find(node_write.path)?.children() {
            if !node_write.dir && !recursive {
                return Err(self.fault(Code::NotFile, node_write.path));
            }
            if !children.is_empty() && !recursive {
                return Err(self.fault(Code::DirectoryNotEmpty, node_write.path));
            }
        }
        Ok(self.remove(Action::Delete, node_write))
    }

    fn compare(&self, path: &[u8], change: &V2Change) -> Result<(), Fault> {
        let node = self.find(path)?;
        let Some(value) = node.value() else {
            return Err(self.fault(Code::NotFile, path));
        };
        let index_fits = change.prev_index == 0 || node.modified_index == change.prev_index;
        let value_fits = change.prev_value.is_empty() || *value == change.prev_value;
        if index_fits && value_fits {
            return Ok(());
        }
        let values = [&b"["[..], &change.prev_value, b" != ", value, b"]"].concat();
        let indexes = format!("[{} != {}]", change.prev_index, node.modified_index).into_bytes();
        let cause = match (value_fits, index_fits) {
            (true, _) => indexes,
            (_, true) => values,
            _ => [&values[..], b" ", &indexes].concat(),
        };
        Err(self.fault(Code::TestFailed, cause))
    }

    /// Changes a node that is there in place. A directory's own index stays, as in etcd.
    fn write(&mut self, node_write: &NodeWrite<'_>, action: Action) -> Event {
        let next = self.index + 1;
        let NodeWrite { path, value, refresh, expiration_ns, now_ns, .. } = *node_write;
        let name = split(path).1;
        let node = self.find_mut(path).expect("found before");
        let bytes_before = node.bytes(name);
        let prev_node = Some(node.image(path, Depth::Node, now_ns));
        let before_ns = std::mem::replace(&mut node.expiration_ns, expiration_ns);
        if let Content::File(content) = &mut node.content {
            node.modified_index = next;
            if !refresh {
                *content = Bytes::copy_from_slice(value);
            }
        }
        let image = Image { modified_index: next, ..node.image(path, Depth::Node, now_ns) };
        let bytes = node.bytes(name);
        self.bytes = self.bytes - bytes_before + bytes;
        self.move_deadline(path, before_ns, expiration_ns);
        Event { action, node: image, prev_node, refresh }
    }

    fn move_deadline(&mut self, path: &[u8], before_ns: i64, after_ns: i64) {
        if before_ns == after_ns {
            return;
        }
        if before_ns != 0 {
            self.deadlines.remove(&(before_ns, SharedPath::whole(path)));
        }
        if after_ns != 0 {
            self.deadlines.insert((after_ns, self.shared(path)));
        }
    }

    /// Returns the path of a node of the tree, in the form that takes the least memory.
    fn shared(&self, path: &[u8]) -> SharedPath {
        if path.len() <= COPIED_PATH_BYTES_MAX {
            return SharedPath::whole(path);
        }

        let (parent, name) = split(path);
        let below = |start: &Option<Arc<SharedPath>>, name: &[u8]| SharedPath {
            start: start.clone(),
            rest: [b"/", name].concat().into(),
        };
        let (mut children, mut start) = (self.root.children(), None);
        for name in names(parent) {
            children = children.and_then(|children| children.get(name)?.children());
            start = children.map(|children| children.path.get_or_init(|| Arc::new(below(&start, name))).clone());
        }
        below(&start, name)
    }

    fn remove(&mut self, action: Action, node_write: &NodeWrite<'_>) -> (Event, Removed) {
        let node = self.take(node_write.path).expect("found before");
        let event = self.removal(action, node_write.path, &node, node_write.now_ns);
        (event, Some(node))
    }

    fn removal(&self, action: Action, path: &[u8], node: &Node, now_ns: i64) -> Event {
        let prev_node = node.image(path, Depth::Node, now_ns);
        let node = Image {
            path: prev_node.path.clone(),
            dir: prev_node.dir,
            modified_index: self.index + 1,
            created_index: prev_node.created_index,
            ..Image::default()
        };
        Event { action, node, prev_node: Some(prev_node), refresh: false }
    }

    /// Takes a node out with everything below it, and their deadlines.
    fn take(&mut self, path: &[u8]) -> Option<Node> {
        let (parent, name) = split(path);
        let node = self.find_mut(parent)?.children_mut()?.remove(name)?;
        let (deadlines, bytes) = (&mut self.deadlines, &mut self.bytes);
        node.walk(&mut path.to_vec(), &mut |path, node| {
            *bytes -= node.bytes(split(path).1);
            if node.expiration_ns != 0 {
                deadlines.remove(&(node.expiration_ns, SharedPath::whole(path)));
            }
        });
        Some(node)
    }
}
