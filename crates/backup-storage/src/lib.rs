//! Opens backup destinations by their URLs: directories, S3-compatible object stores, Google Cloud Storage and Azure.
//!
//! This crate parses the URLs, and sets timeouts and size limits. The crate `object_store` implements the protocols, and takes
//! credentials from the environment. Invariants: a call fails when it makes no progress, unless it is an uploader's call to a
//! directory, and no setting or response makes the process exit.

mod cloud;
mod directory;
mod errors;
mod fstab;
mod http_client;
mod listing;
mod watchdog;

use bytes::Bytes;
use directory::{Directory, Forbidden};
use futures::{StreamExt, stream};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt};
use quorate_backup::storage::{ObjectInfo, ObjectRange, ObjectStorage, SMALL_BYTES_MAX, StorageError, Upload};
use quorate_net::thread::CONTAINED;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The maximum number of parts that are fetched at the same time.
const FETCHES_MAX: usize = 8;
/// The size of one part of a multipart upload. S3 takes at most 10,000 parts, and none below 5 MiB.
const PART_BYTES: usize = 16 << 20;
/// A listing that claims a longer object is wrong, bytes. Readers make a list of an object's parts.
const OBJECT_BYTES_MAX: u64 = 10_000 * PART_BYTES as u64;
/// A listing that brings no further object for so long has stalled. The retries of one page take less.
const LISTING_STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The most memory that a listing may take, bytes. That is room for a million objects.
const LISTING_BYTES_MAX: usize = 256 << 20;

/// The purpose for which an object store is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A member uploads: it tries again by itself, and wants to know soon what is wrong.
    Upload,
    /// A recovery or `backup stop` examines a destination that may be lost, while the operator waits.
    Inspect,
    /// A restore or a tool reads, and retries for longer.
    Read,
}

impl Purpose {
    /// How long a call may make no progress.
    fn stall_timeout(self) -> Duration {
        Duration::from_secs(if self == Self::Inspect { 10 } else { 60 })
    }
}

/// What a destination that is a directory must hold. An empty bucket is always just empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contents {
    /// At least one series.
    Backup,
    /// Nothing, as before the first backup.
    MayBeEmpty,
}

/// A client for the backup destination at one URL.
pub struct DestinationClient {
    url: String,
    purpose: Purpose,
    contents: Contents,
    /// `None` after a failure. The next call opens the storage again, and so reads credentials that were replaced.
    session: Mutex<Option<Session>>,
}

/// An open storage, and the thread on which the library works.
#[derive(Clone)]
struct Session {
    runtime: Arc<Runtime>,
    destination: Arc<Destination>,
}

struct Destination {
    store: Arc<dyn ObjectStore>,
    root: Path,
    /// Set if the destination is a directory.
    directory: Option<Directory>,
}

/// Opens a destination in which a backup was started. It sends no request yet, but checks that a directory exists.
pub fn open(url: &str, purpose: Purpose) -> Result<DestinationClient, StorageError> {
    let objects = DestinationClient::existing(url, purpose);
    objects.session()?;
    Ok(objects)
}

/// Returns whether a destination is the path of a regular file. Fails if its file system hangs.
pub fn is_file(url: &str) -> Result<bool, StorageError> {
    let path = std::path::PathBuf::from(url);
    watchdog::run(url, Purpose::Inspect.stall_timeout(), || 0, move || path.is_absolute() && path.is_file())
}

/// Returns the path of a destination that is a directory.
fn directory_path(url: &str) -> Option<&str> {
    url.split_once("://").map_or(Some(url), |(scheme, path)| (scheme == "file").then_some(path))
}

/// Runs the library's code, and turns a panic into an error. The library panics on some settings and responses, such as a token
/// with a newline.
async fn catch_panics<T: Send + 'static>(
    work: impl Future<Output = Result<T, StorageError>> + Send + 'static,
) -> Result<T, StorageError> {
    // A `JoinSet` aborts its task when it is dropped.
    let mut task: JoinSet<_> = std::iter::once(work).collect();
    let ended = task.join_next().await.expect("the set has a task");
    ended.map_err(|error| {
        errors::refused("check the URL, the endpoint and the credentials, which the client cannot use", &error)
    })?
}

impl DestinationClient {
    /// Creates a client for a destination that may be new, and so may be empty. It opens the destination at its first call.
    pub fn new(url: &str, purpose: Purpose) -> Self {
        Self { url: url.to_owned(), purpose, contents: Contents::MayBeEmpty, session: Mutex::default() }
    }

    /// The same for a destination in which a backup was started. Its calls fail while a directory holds no series.
    pub fn existing(url: &str, purpose: Purpose) -> Self {
        Self { contents: Contents::Backup, ..Self::new(url, purpose) }
    }

    /// Creates the directory of a series that is about to begin, so that the members can tell the destination from a bare mount
    /// point. An object store needs none.
    pub fn create_series(&self, directory: &str) -> Result<(), StorageError> {
        let directory = directory.to_owned();
        self.call(|destination| async move {
            destination.directory.as_ref().map_or(Ok(()), |files| files.create_series(&directory))
        })
    }

    fn lock(&self) -> MutexGuard<'_, Option<Session>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn session(&self) -> Result<Session, StorageError> {
        if let Some(session) = self.lock().clone() {
            return Ok(session);
        }

        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name(CONTAINED).enable_all().build();
        let runtime = runtime.map_err(|error| errors::from_io("cannot start a thread", &error))?;
        let (url, purpose, contents) = (self.url.clone(), self.purpose, self.contents);
        let runtime = Arc::new(runtime);
        let opened =
            self.block_on(&runtime, None, catch_panics(async move { Destination::open(&url, purpose, contents) }))?;
        Ok(self.lock().insert(Session { runtime, destination: Arc::new(opened?) }).clone())
    }

    fn call<T: Send + 'static, Work>(&self, work: impl FnOnce(Arc<Destination>) -> Work) -> Result<T, StorageError>
    where
        Work: Future<Output = Result<T, StorageError>> + Send + 'static,
    {
        let Session { runtime, destination } = self.session()?;
        let outcome = self.block_on(&runtime, destination.directory.as_ref(), catch_panics(work(destination.clone())));
        self.close_on_error(outcome.flatten())
    }

    /// Waits for `work`, unless the file system hangs. The HTTP client has timeouts of its own. An uploader keeps waiting, because
    /// each of its retries would leave a thread behind, and the backup's status reports the delay.
    fn block_on<T: Send + 'static>(
        &self,
        runtime: &Arc<Runtime>,
        directory: Option<&Directory>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, StorageError> {
        let Some(path) = directory_path(&self.url).filter(|_| self.purpose != Purpose::Upload) else {
            return Ok(runtime.block_on(work));
        };

        // Dropping a runtime waits for its threads, so the thread that may hang keeps it alive.
        let (runtime, progress) = (runtime.clone(), || directory.map_or(0, Directory::progress));
        watchdog::run(path, self.purpose.stall_timeout(), progress, move || runtime.block_on(work))
    }

    fn close_on_error<T>(&self, outcome: Result<T, StorageError>) -> Result<T, StorageError> {
        outcome.inspect_err(|_| *self.lock() = None)
    }
}

impl ObjectStorage for DestinationClient {
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), StorageError> {
        let name = name.to_owned();
        self.call(|destination| async move { destination.put(&name, bytes).await })
    }

    fn begin(&self, name: &str) -> Result<Box<dyn Upload + '_>, StorageError> {
        let session = self.session()?;
        let path = session.destination.path(name)?;
        if let Some(directory) = &session.destination.directory {
            return self.close_on_error(directory.begin(path.as_ref()));
        }
        Ok(Box::new(MultipartWriter {
            objects: self,
            session,
            name: name.to_owned(),
            parts: None,
            pending: Vec::new(),
        }))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        let name = name.to_owned();
        self.call(|destination| async move { destination.get(&name).await })
    }

    fn list(&self, directory: &str) -> Result<Vec<ObjectInfo>, StorageError> {
        let directory = directory.to_owned();
        self.call(|destination| async move { destination.list(&directory, Forbidden::Fail).await })
    }

    fn list_permitted(&self) -> Result<Vec<ObjectInfo>, StorageError> {
        self.call(|destination| async move { destination.list("", Forbidden::Skip).await })
    }

    fn may_be_unmounted(&self) -> bool {
        directory_path(&self.url).is_some()
    }

    fn read<'a>(&'a self, parts: Vec<ObjectRange>) -> Box<dyn Iterator<Item = Result<Bytes, StorageError>> + 'a> {
        let Session { runtime, destination } = match self.session() {
            Ok(session) => session,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        let fetch = move |part: ObjectRange| {
            let destination = destination.clone();
            catch_panics(async move {
                destination.store.get_range(&destination.path(&part.name)?, part.range).await.map_err(read_error)
            })
        };
        let mut fetches = Some(stream::iter(parts).map(fetch).buffered(FETCHES_MAX).boxed());
        Box::new(std::iter::from_fn(move || {
            let part = self.block_on(&runtime, None, fetches.take()?.into_future()).and_then(|(part, rest)| {
                fetches = Some(rest);
                part.transpose()
            });
            self.close_on_error(part).transpose()
        }))
    }

    fn remove(&self, names: &[String]) -> Result<(), StorageError> {
        let names = names.to_vec();
        self.call(|destination| async move { destination.remove(&names).await })
    }
}

fn read_error(error: object_store::Error) -> StorageError {
    errors::from_object_store("cannot read", &error)
}

fn write_error(error: object_store::Error) -> StorageError {
    errors::from_object_store("cannot write", &error)
}

impl Destination {
    fn open(url: &str, purpose: Purpose, contents: Contents) -> Result<Self, StorageError> {
        if let Some(path) = directory_path(url) {
            let (directory, store) = Directory::open(path, purpose, contents)?;
            return Ok(Self { store: Arc::new(store), root: Path::default(), directory: Some(directory) });
        }

        let (scheme, rest) = url.split_once("://").expect("it is no path");
        let (store, root) = cloud::open(scheme, rest, purpose)?;
        Ok(Self { store, root, directory: None })
    }

    fn path(&self, name: &str) -> Result<Path, StorageError> {
        Path::parse(format!("{}/{name}", self.root).trim_matches('/')).map_err(|error| errors::refused(name, &error))
    }

    async fn put(&self, name: &str, bytes: Bytes) -> Result<(), StorageError> {
        let path = self.path(name)?;
        if let Some(directory) = &self.directory {
            return directory.put(path.as_ref(), bytes);
        }
        self.store.put(&path, bytes.into()).await.map(drop).map_err(write_error)
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        if let Some(directory) = &self.directory {
            return directory.get(name);
        }
        match self.store.get_range(&self.path(name)?, 0..SMALL_BYTES_MAX).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            // No range of an empty object can be read. The library reveals the status 416 only in its message.
            Err(error) if error.to_string().contains("Range Not Satisfiable") => Ok(Some(Bytes::new())),
            Err(error) => Err(read_error(error)),
        }
    }

    async fn list(&self, directory: &str, forbidden: Forbidden) -> Result<Vec<ObjectInfo>, StorageError> {
        if let Some(files) = &self.directory {
            return files.list(directory, forbidden);
        }
        let prefix = self.path(directory)?;
        let mut listing = self.store.list(Some(&prefix).filter(|prefix| !prefix.as_ref().is_empty()));

        let (mut objects, mut bytes) = (Vec::new(), 0);
        // A storage may answer with empty pages for ever.
        let stalled = |_| StorageError::ListingStalled;
        while let Some(object) = timeout(LISTING_STALL_TIMEOUT, listing.next()).await.map_err(stalled)? {
            let object = object.map_err(|error| errors::from_object_store("cannot list", &error))?;
            bytes +=
                size_of::<ObjectInfo>() + object.location.as_ref().len() + object.e_tag.as_ref().map_or(0, String::len);
            if bytes > LISTING_BYTES_MAX {
                return Err(StorageError::TooManyObjects);
            }
            objects.extend(self.listed(object));
        }
        objects.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(objects)
    }

    fn listed(&self, object: ObjectMeta) -> Option<ObjectInfo> {
        let parts: Vec<String> =
            object.location.prefix_match(&self.root)?.map(|part| part.as_ref().to_owned()).collect();
        let version = format!("{} {}", object.e_tag.unwrap_or_default(), object.last_modified);
        Some(ObjectInfo { name: parts.join("/"), bytes: object.size.min(OBJECT_BYTES_MAX), version })
    }

    async fn remove(&self, names: &[String]) -> Result<(), StorageError> {
        if let Some(directory) = &self.directory {
            return directory.remove(names);
        }
        let paths = names.iter().map(|name| self.path(name)).collect::<Result<Vec<_>, _>>()?;
        let removed: Vec<_> = self.store.delete_stream(stream::iter(paths.into_iter().map(Ok)).boxed()).collect().await;
        let mut errors = removed.into_iter().filter_map(Result::err);
        let error = errors.find(|error| !matches!(error, object_store::Error::NotFound { .. }));
        error.map_or(Ok(()), |error| Err(errors::from_object_store("cannot remove", &error)))
    }
}

/// A multipart upload to an object store.
struct MultipartWriter<'a> {
    objects: &'a DestinationClient,
    session: Session,
    name: String,
    /// `None`: no part was sent yet, or the object is at its end.
    parts: Option<Box<dyn MultipartUpload>>,
    pending: Vec<u8>,
}

impl MultipartWriter<'_> {
    fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, StorageError>> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.objects.close_on_error(self.session.runtime.block_on(catch_panics(work)))
    }

    fn send(&mut self) -> Result<(), StorageError> {
        let (destination, name) = (self.session.destination.clone(), self.name.clone());
        let (begun, part) = (self.parts.take(), std::mem::take(&mut self.pending));
        let (parts, sent) = self.run(async move {
            let mut parts = match begun {
                Some(parts) => parts,
                None => destination.store.put_multipart(&destination.path(&name)?).await.map_err(write_error)?,
            };
            let sent = parts.put_part(part.into()).await.map_err(write_error);
            Ok((parts, sent))
        })?;
        self.parts = Some(parts);
        self.objects.close_on_error(sent)
    }
}

impl Upload for MultipartWriter<'_> {
    fn write(&mut self, bytes: Bytes) -> Result<(), StorageError> {
        self.pending.extend_from_slice(&bytes);
        // Some storages want parts of one length.
        while self.pending.len() >= PART_BYTES {
            let rest = self.pending.split_off(PART_BYTES);
            self.send()?;
            self.pending = rest;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), StorageError> {
        // One request leaves nothing behind if the member is killed.
        if self.parts.is_none() {
            return self.objects.put(&self.name, std::mem::take(&mut self.pending).into());
        }
        if !self.pending.is_empty() {
            self.send()?;
        }
        let Some(mut parts) = self.parts.take() else { return Ok(()) };
        self.run(async move { parts.complete().await.map(drop).map_err(write_error) })
    }
}

impl Drop for MultipartWriter<'_> {
    fn drop(&mut self) {
        if let Some(mut parts) = self.parts.take() {
            // Parts that cannot be aborted stay invisible until the storage's lifecycle rules remove them.
            let _ = self.run(async move { parts.abort().await.map_err(write_error) });
        }
    }
}
