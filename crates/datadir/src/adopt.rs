//! Turns the data directory of a stopped etcd into a member's directory where it lies, with the same ids.
//!
//! An [`Adoption`] builds the new files in a work directory. One rename *closes* the directory, by replacing etcd's data file with our
//! placeholder, and another one *commits* the new files. [`finish`] then moves etcd's files aside and ours in. Invariants, wherever
//! the process is killed:
//!
//! - Before the closing, etcd's files are unchanged. etcd may run again, so the next start begins anew.
//! - After the closing, etcd refuses the directory. The next start reads the same files, and knows the member's vote.
//! - After the commit, the next start goes on with [`finish`].
//! - No file of etcd is lost.

mod checks;
mod summary;
pub mod way_back;

pub use checks::{check_unlocked, space_needed_beside};

use crate::build::build_empty;
use crate::disk::{Durability, create_directory_durably};
use crate::import::{EtcdFiles, Imported};
use crate::initial_cluster::NewCluster;
use crate::layout::{DataDirectories, KEPT_OF_ETCD, RESTORE_ADVICE, STORE, is_vacant};
use crate::lock::{LOCK, RETRY_PAUSE, is_found_at};
use crate::placeholder;
use crate::switch::{move_files, sync, unless_absent};
use anyhow::{Context, ensure};
use checks::{data_bytes, ensure_free_space, ensure_usable, lock_out};
use prost::Message;
use quorate_etcd_files::history::History;
use quorate_etcd_files::import::take_records;
use quorate_etcd_files::members::{self, Correction, MemberTable};
use quorate_go_compat::Timestamp;
use quorate_proto::etcdserverpb::{AlarmType, Member};
use quorate_proto::quoratepb::{TakeoverCandidate, TakeoverSummary};
use quorate_recovery_rules::takeover::EtcdMember;
use quorate_store::meta::timeline::TimelineStart;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use summary::Recorder;

/// The work directory, in the data directory and in the log's.
const WORK: &str = "etcd-import";
/// The file in the work directory that holds the member's vote in a takeover.
const VOTE: &str = "vote";
/// The name in the work directory under which the placeholder is made.
const NEW_PLACEHOLDER: &str = "placeholder";
/// The amount by which a takeover raises the term. An etcd 3.4 that is left alone raises its own about once a second, and some
/// clients refuse a term below one that they have seen.
const TERM_BUMP: u64 = 1_000_000;

/// Returns whether a start on these directories begins or finishes an adoption.
pub fn is_due(directories: &DataDirectories) -> bool {
    source_file(directories).is_some() || is_pending(directories)
}

/// Returns whether new files are committed, and not in place yet.
fn is_pending(directories: &DataDirectories) -> bool {
    !directories.has_store() && directories.has_placeholder() && committed(directories).has_store()
}

/// Returns etcd's data file, unless new files are committed. A closed directory has it in the work directory.
fn source_file(directories: &DataDirectories) -> Option<PathBuf> {
    let linked = || kept_in(&directories.data.join(WORK), directories).and_then(|kept| kept.etcd_file());
    let file = if directories.has_placeholder() { linked() } else { directories.etcd_file() };
    file.filter(|_| !directories.has_store() && !is_pending(directories))
}

fn committed(directories: &DataDirectories) -> DataDirectories {
    DataDirectories {
        data: directories.data.join(WORK).join("new"),
        wal: directories.wal.as_ref().map(|wal| wal.join(WORK)),
    }
}

/// The directories in which the new files are built.
fn staged(directories: &DataDirectories) -> DataDirectories {
    DataDirectories { data: directories.data.join(WORK).join("staged"), ..committed(directories) }
}

/// A directory of etcd that no other process can use while this lives.
pub struct Adoption {
    directories: DataDirectories,
    file: PathBuf,
    /// The import uses these up.
    source: Option<EtcdFiles>,
    /// The states that a successful import has passed through.
    recorder: Option<Recorder>,
    member: EtcdMember,
    /// The version that etcd's cluster has agreed on, or an empty text.
    pub cluster_version: String,
    /// Whether etcd has authentication enabled.
    pub has_auth: bool,
    /// The members about which etcd's list is wrong.
    pub corrections: Vec<Correction>,
    data_bytes: u64,
    /// The time that goes into the name of the kept files.
    began: Timestamp,
    lock: File,
}

impl Adoption {
    /// Locks, reads and checks the directories, if they are etcd's. It calls `waiting` if another process holds them, and waits for
    /// its end.
    pub fn begin(
        directories: &DataDirectories,
        now: Timestamp,
        waiting: impl FnOnce(),
    ) -> anyhow::Result<Option<Self>> {
        let mut waiting = Some(waiting);
        while let Some(file) = source_file(directories) {
            // The process that held the lock may have closed or committed the directory.
            let lock = lock_out(&file, &directories.wal_directory())?;
            if let Some(lock) = lock.filter(|_| source_file(directories).as_ref() == Some(&file)) {
                return Self::read(directories.clone(), file, now, lock).map(Some);
            }
            waiting.take().into_iter().for_each(|waiting| waiting());
            std::thread::sleep(RETRY_PAUSE);
        }
        Ok(None)
    }

    fn read(directories: DataDirectories, file: PathBuf, began: Timestamp, lock: File) -> anyhow::Result<Self> {
        way_back::ensure_etcd_has_run(&directories)?;

        let log = directories.wal_directory();
        ensure!(
            directories.has_etcd_log(),
            "there is no log in {}: is this the --wal-dir that etcd ran with? {RESTORE_ADVICE}",
            log.display()
        );
        let source = EtcdFiles::open(&file, &directories.snapshots(), &log).with_context(|| {
            format!(
                "its files cannot be read. Is {} its --wal-dir? If they are damaged, replace this member",
                log.display()
            )
        })?;
        let EtcdFiles { reader, content, v2, tail } = &source;
        ensure!(tail.member_id != 0, "there is no log in {}: is this the --wal-dir that etcd ran with?", log.display());

        let MemberTable { members, is_changing, corrections } = members::table(content, v2, tail);
        let member = EtcdMember {
            cluster_id: tail.cluster_id,
            log: TakeoverCandidate { term: tail.end.0, index: tail.end.1, member_id: tail.member_id },
            revision: take_records(reader, &mut |_| {}, |_, _, _| Ok(()))?.revision,
            members,
            is_changing_members: is_changing,
            has_corrupt_alarm: source.alarms().iter().any(|raised| raised.alarm() == AlarmType::Corrupt),
        };

        let cluster_version = content.checkpoint.cluster_version.clone();
        let has_auth = content.checkpoint.auth.as_ref().is_some_and(|auth| auth.enabled);

        let data_bytes = data_bytes(&source)?;
        let adoption = Self {
            directories,
            file,
            source: Some(source),
            recorder: None,
            member,
            cluster_version,
            has_auth,
            corrections,
            data_bytes,
            began,
            lock,
        };
        adoption.discard()?;
        ensure_free_space(&adoption.directories, data_bytes)?;
        ensure_usable(&adoption.directories, &adoption.file)?;

        // A file system without links must show now, while etcd still has its quorum.
        let linked = adoption.link();
        adoption.discard().and(linked)?;
        Ok(adoption)
    }

    pub fn member(&self) -> &EtcdMember {
        &self.member
    }

    /// Returns another handle of the lock, which the caller holds until [`finish`] has moved etcd's log. An etcd that a supervisor
    /// has restarted may be waiting with its data file open, and would serve that file although the directory is closed.
    pub fn share_lock(&self) -> anyhow::Result<File> {
        self.lock.try_clone().with_context(|| format!("cannot lock {}", self.file.display()))
    }

    /// Returns the vote that an earlier process has recorded.
    pub fn earlier_vote(&self) -> anyhow::Result<Option<TakeoverCandidate>> {
        let path = self.work().join(VOTE);
        let vote = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => TakeoverCandidate::decode(&read.with_context(|| format!("open {}", path.display()))?[..]),
        };
        vote.ok().filter(|vote| vote.member_id != 0).map(Some).with_context(|| format!("{} is damaged", path.display()))
    }

    /// Builds the files of a cluster with these members from etcd's data.
    pub fn import(&mut self, members: Vec<Member>, progress: &mut dyn FnMut(u64)) -> anyhow::Result<Imported> {
        let source = self.source.take().expect("a process imports once");
        let bump = if members.len() > 1 { TERM_BUMP } else { 0 };
        let timeline_start =
            TimelineStart { parent_term: source.tail.term.saturating_add(bump), ..TimelineStart::default() };

        let mut recorder = Recorder::new(&source);
        let import = || {
            ensure_free_space(&self.directories, self.data_bytes)?;
            self.link()?;
            let observe = &mut |store: &_| recorder.observe(store);
            source.import(&staged(&self.directories), &self.cluster(members), timeline_start, progress, observe)
        };
        import().inspect_err(|_| drop(self.discard())).inspect(|_| self.recorder = Some(recorder))
    }

    /// Describes the imported data for the comparison with other members. After a failed import, it describes the data file.
    pub fn summarize(&mut self) -> anyhow::Result<(TakeoverSummary, History)> {
        let open = || EtcdFiles::open(&self.file, &self.directories.snapshots(), &self.directories.wal_directory());
        self.recorder.take().map_or_else(|| summary::of_data_file(&open()?), Recorder::finish)
    }

    /// Builds the files of a member that gets its data from the leader, in the place of an import.
    pub fn prepare_empty(&mut self, members: Vec<Member>) -> anyhow::Result<()> {
        self.discard()?;
        ensure_free_space(&self.directories, self.data_bytes)?;
        self.link()?;
        build_empty(&staged(&self.directories), &self.cluster(members))
    }

    /// Records a vote, and closes the directory.
    pub fn vote(&mut self, vote: TakeoverCandidate) -> anyhow::Result<()> {
        if vote != self.member.log {
            // The member will need the space for a snapshot instead.
            self.discard()?;
            ensure_free_space(&self.directories, self.data_bytes)?;
        }

        self.link()?;
        self.replace(&self.work().join(VOTE), &vote.encode_to_vec())?;
        self.close()
    }

    /// Closes the directory, and makes the files that were built last the member's. [`finish`] puts them in place.
    pub fn commit(self) -> anyhow::Result<()> {
        self.close()?;
        let renamed = fs::rename(staged(&self.directories).data, committed(&self.directories).data);
        renamed.and_then(|()| sync(&self.work())).with_context(|| format!("cannot write in {}", self.work().display()))
    }

    fn cluster(&self, members: Vec<Member>) -> NewCluster {
        let (member_id, cluster_id) = (self.member.log.member_id, self.member.cluster_id);
        NewCluster { members, member_id, cluster_id, promotes_learners: false }
    }

    fn work(&self) -> PathBuf {
        self.directories.data.join(WORK)
    }

    /// Gives etcd's data file a second name in the work directory, under which it survives the closing.
    fn link(&self) -> anyhow::Result<()> {
        let kept = DataDirectories::new(self.work().join(format!("{KEPT_OF_ETCD}{}", self.began.for_file_name())));
        if is_closed(&self.directories) || kept.etcd_file().is_some() {
            return Ok(());
        }

        create_directory_durably(&kept.snapshots(), Durability::Synced)
            .with_context(|| format!("cannot create {}", kept.snapshots().display()))?;
        fs::hard_link(&self.file, kept.etcd_db_path())
            .context("cannot make a hard link: use `quorate utl import` instead")?;
        Ok(sync(&kept.snapshots())?)
    }

    fn close(&self) -> anyhow::Result<()> {
        let path = self.directories.etcd_db_path();
        placeholder::write_text(&path, &self.work().join(NEW_PLACEHOLDER))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Replaces a file atomically and durably.
    fn replace(&self, path: &Path, content: &[u8]) -> anyhow::Result<()> {
        let temporary = self.work().join("temporary");
        let steps = || {
            let mut file = File::create(&temporary)?;
            file.write_all(content).and_then(|()| file.sync_all())?;
            fs::rename(&temporary, path)?;
            sync(path.parent().expect("it lies in the data directory"))
        };
        steps().with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes what was built. In a closed directory, the vote and the only name of etcd's data file stay.
    fn discard(&self) -> anyhow::Result<()> {
        // A read of the placeholder may fail, so the proof that a directory is open is that it has the locked file.
        let is_open = is_found_at(&self.lock, &self.directories.etcd_db_path());
        let DataDirectories { data, wal } = staged(&self.directories);
        for directory in wal.into_iter().chain([if is_open { self.work() } else { data }]) {
            unless_absent(fs::remove_dir_all(&directory))
                .with_context(|| format!("cannot remove {}", directory.display()))?;
        }
        Ok(())
    }
}

/// Returns whether etcd refuses the directory.
pub fn is_closed(directories: &DataDirectories) -> bool {
    directories.has_placeholder()
}

/// Puts an import in place, if one is committed. Returns whether it did. Only the process that has locked the member's directory
/// may call this.
pub fn finish(directories: &DataDirectories) -> anyhow::Result<bool> {
    let (work, is_pending) = (directories.data.join(WORK), is_pending(directories));
    let steps = || -> io::Result<()> {
        if is_pending {
            put_aside(directories, &work)?;
            move_in(directories)?;
        }

        // The work directory itself goes only if it holds no file of etcd.
        if directories.has_store() && work.exists() {
            let DataDirectories { data, wal } = committed(directories);
            wal.iter().chain([&data]).try_for_each(|directory| unless_absent(fs::remove_dir_all(directory)))?;
            unless_absent(fs::remove_file(directories.member().join(way_back::RETURNED)))?;
            for name in [VOTE, NEW_PLACEHOLDER] {
                unless_absent(fs::remove_file(work.join(name)))?;
            }
            if is_vacant(&work) {
                fs::remove_dir(&work)?;
            }
        }
        Ok(())
    };
    steps().with_context(|| format!("cannot finish the import in {}", directories.data.display()))?;
    Ok(is_pending)
}

/// Returns the directories that keep etcd's files of the latest import, unless the operator has deleted them.
pub fn kept(directories: &DataDirectories) -> Option<DataDirectories> {
    kept_in(&directories.data, directories)
}

/// Finds etcd's files below `parent`. Their log lies in a directory of the same name below `--wal-dir`.
fn kept_in(parent: &Path, directories: &DataDirectories) -> Option<DataDirectories> {
    let names = fs::read_dir(parent).ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let name = names.filter(|name| name.strip_prefix(KEPT_OF_ETCD).is_some_and(Timestamp::is_for_file_name)).max()?;
    Some(DataDirectories { data: parent.join(&name), wal: directories.wal.as_ref().map(|wal| wal.join(name)) })
}

/// Moves etcd's files to their data file. Their directory leaves the work directory last, which shows that this step is done.
fn put_aside(directories: &DataDirectories, work: &Path) -> io::Result<()> {
    let Some(staged) = kept_in(work, directories) else { return Ok(()) };
    move_files(&directories.snapshots(), &staged.snapshots(), "db")?;
    move_files(&directories.wal_directory(), &staged.wal_directory(), LOCK)?;

    fs::rename(&staged.data, directories.data.join(staged.data.file_name().expect("it was found by its name")))?;
    sync(work).and_then(|()| sync(&directories.data))
}

/// The store comes last, since it makes the directory a member's.
fn move_in(directories: &DataDirectories) -> io::Result<()> {
    let committed = committed(directories);
    move_files(&committed.wal_directory(), &directories.wal_directory(), LOCK)?;
    fs::rename(committed.member().join(STORE), directories.member().join(STORE))?;
    sync(&directories.member())
}
