//! Real places for backups: folders, S3-compatible storage, Google Cloud Storage and Azure, by their URLs.
//!
//! Owns addresses, patience and bounds. The protocols are those of the crate `object_store`, which takes credentials from the
//! environment. Invariant: a call ends in bounded time, whatever the other side does.

mod folder;
mod odd_names;

use bytes::Bytes;
use folder::Folder;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientOptions, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig,
};
use odd_names::SkipOddNames;
use quorate_backup::storage::{Listed, ObjectStorage, Part, SMALL_BYTES_MAX, StorageError, Upload};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Objects that are fetched at the same time.
const FETCHES_MAX: usize = 8;
/// Of a large object, one request carries so much, bytes. S3 takes 10,000 parts and none below 5 MiB.
const PART_BYTES: usize = 16 << 20;
/// How long one request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The purpose for which an object storage is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A member uploads: it tries again by itself, and wants to know soon what is wrong.
    Upload,
    /// Somebody reads, and waits until it works.
    Read,
}

/// The objects below a URL.
pub struct Objects {
    /// Dropped before the rest, so that nothing of it runs any more.
    runtime: Runtime,
    store: Arc<dyn ObjectStore>,
    root: Path,
    /// Where the objects are files.
    folder: Option<Folder>,
}

/// Opens an object storage. Reaches nobody yet; of a folder it looks whether it is there.
pub fn open(url: &str, purpose: Purpose) -> Result<Objects, StorageError> {
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("backup-net").enable_all().build();
    let runtime = runtime.map_err(|error| failed("cannot start a thread", &error))?;
    let (scheme, rest) = url.split_once("://").unwrap_or(("file", url));
    if scheme == "file" {
        let (folder, store) = Folder::open(rest, purpose)?;
        return Ok(Objects { runtime, store: Arc::new(store), root: Path::default(), folder: Some(folder) });
    }
    // With one of two providers built in, the HTTP client does not choose by itself. Whoever was here first chose the same.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let (retries, timeout) = match purpose {
        Purpose::Upload => (2, Duration::from_secs(10)),
        Purpose::Read => (12, Duration::from_secs(180)),
    };
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(5), ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: retries, retry_timeout: timeout };
    let options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_connect_timeout(CONNECT_TIMEOUT);
    let bucket = rest.split('/').next().unwrap_or_default();
    let root = Path::parse(rest[bucket.len()..].trim_matches('/')).map_err(|error| failed("the URL", &error))?;
    if bucket.is_empty() {
        return Err(StorageError(format!("{url}: a bucket is missing")));
    }
    let built: object_store::Result<Arc<dyn ObjectStore>> = match scheme {
        "s3" | "s3a" => {
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
            let builder = builder.with_client_options(allowing_http(options, "AWS_ALLOW_HTTP"));
            builder.with_http_connector(SkipOddNames).build().map(|store| Arc::new(store) as _)
        }
        "gs" => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(retry);
            let builder = builder.with_client_options(allowing_http(options, "GOOGLE_ALLOW_HTTP"));
            builder.with_http_connector(SkipOddNames).build().map(|store| Arc::new(store) as _)
        }
        "az" | "azure" => {
            let builder = MicrosoftAzureBuilder::from_env().with_container_name(bucket).with_retry(retry);
            let builder = builder.with_client_options(allowing_http(options, "AZURE_ALLOW_HTTP"));
            builder.with_http_connector(SkipOddNames).build().map(|store| Arc::new(store) as _)
        }
        _ => return Err(StorageError(format!("{url}: say s3://, gs://, az:// or file://"))),
    };
    let store = built.map_err(|error| failed(url, &error))?;
    Ok(Objects { runtime, store, root, folder: None })
}

fn allowing_http(options: ClientOptions, variable: &str) -> ClientOptions {
    options.with_allow_http(std::env::var(variable).is_ok_and(|value| value == "true" || value == "1"))
}

/// An error with its causes, in one line.
fn failed(what: &str, error: &dyn std::error::Error) -> StorageError {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    StorageError(format!("{what}: {}", text.split_whitespace().collect::<Vec<_>>().join(" ")))
}

impl Objects {
    fn path(&self, name: &str) -> Result<Path, StorageError> {
        Path::parse(format!("{}/{name}", self.root).trim_matches('/')).map_err(|error| failed(name, &error))
    }

    /// The same for an object that is written.
    fn new_path(&self, name: &str) -> Result<Path, StorageError> {
        self.folder.as_ref().map_or(Ok(()), |folder| folder.prepare(name))?;
        self.path(name)
    }
}

impl ObjectStorage for Objects {
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), StorageError> {
        let path = self.new_path(name)?;
        let put = self.runtime.block_on(self.store.put(&path, bytes.into()));
        put.map(drop).map_err(|error| failed("cannot write", &error))
    }

    fn begin(&self, name: &str) -> Result<Box<dyn Upload + '_>, StorageError> {
        Ok(Box::new(Large { objects: self, name: name.to_owned(), parts: None, pending: Vec::new() }))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        if let Some(folder) = &self.folder {
            return folder.get(name);
        }
        match self.runtime.block_on(self.store.get_range(&self.path(name)?, 0..SMALL_BYTES_MAX)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            // No range of an empty object can be read.
            Err(error) if error.to_string().contains("Range Not Satisfiable") => Ok(Some(Bytes::new())),
            Err(error) => Err(failed("cannot read", &error)),
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<Listed>, StorageError> {
        if let Some(files) = &self.folder {
            return files.list(folder);
        }
        let prefix = self.path(folder)?;
        let prefix = (!prefix.as_ref().is_empty()).then_some(prefix);
        let listed: Result<Vec<_>, _> = self.runtime.block_on(self.store.list(prefix.as_ref()).try_collect());
        let listed = listed.map_err(|error| failed("cannot list", &error))?;
        let name = |location: &Path| {
            let parts: Vec<_> = location.prefix_match(&self.root)?.map(|part| part.as_ref().to_owned()).collect();
            Some(parts.join("/"))
        };
        let ours = |object: ObjectMeta| {
            let version = format!("{} {}", object.e_tag.unwrap_or_default(), object.last_modified);
            Some(Listed { name: name(&object.location)?, bytes: object.size, version })
        };
        let mut objects: Vec<Listed> = listed.into_iter().filter_map(ours).collect();
        objects.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(objects)
    }

    fn read<'a>(&'a self, parts: Vec<Part>) -> Box<dyn Iterator<Item = Result<Bytes, StorageError>> + 'a> {
        let fetch = move |part: Part| async move {
            let path = self.path(&part.name)?;
            self.store.get_range(&path, part.range).await.map_err(|error| failed("cannot read", &error))
        };
        let mut fetched = Box::pin(stream::iter(parts).map(fetch).buffered(FETCHES_MAX));
        Box::new(std::iter::from_fn(move || self.runtime.block_on(fetched.next())))
    }

    fn remove(&self, names: &[String]) -> Result<(), StorageError> {
        if let Some(folder) = &self.folder {
            return folder.remove(names);
        }
        let paths = names.iter().map(|name| self.path(name)).collect::<Result<Vec<_>, _>>()?;
        let locations = stream::iter(paths.into_iter().map(Ok)).boxed();
        let removed: Vec<object_store::Result<Path>> =
            self.runtime.block_on(self.store.delete_stream(locations).collect());
        let errors = removed.into_iter().filter_map(Result::err);
        let mut errors = errors.filter(|error| !matches!(error, object_store::Error::NotFound { .. }));
        errors.next().map_or(Ok(()), |error| Err(failed("cannot remove", &error)))
    }
}

/// An object in parts.
struct Large<'a> {
    objects: &'a Objects,
    name: String,
    /// `None`: no part was sent yet, or the object is at its end.
    parts: Option<Box<dyn MultipartUpload>>,
    pending: Vec<u8>,
}

impl Large<'_> {
    fn send(&mut self) -> Result<(), StorageError> {
        let part = std::mem::take(&mut self.pending);
        let parts = match &mut self.parts {
            Some(parts) => parts,
            None => {
                let path = self.objects.new_path(&self.name)?;
                let begun = self.objects.runtime.block_on(self.objects.store.put_multipart(&path));
                self.parts.insert(begun.map_err(|error| failed("cannot write", &error))?)
            }
        };
        let sent = self.objects.runtime.block_on(parts.put_part(part.into()));
        sent.map_err(|error| failed("cannot write", &error))
    }
}

impl Upload for Large<'_> {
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
        let done = self.objects.runtime.block_on(parts.complete());
        done.map(drop).map_err(|error| failed("cannot write", &error))
    }
}

impl Drop for Large<'_> {
    fn drop(&mut self) {
        if let Some(mut parts) = self.parts.take() {
            // What cannot be taken back lies there unseen until the storage's own rules remove it.
            let _ = self.objects.runtime.block_on(parts.abort());
        }
    }
}
