//! The interface to a backup destination: a directory, a bucket in an object store, or memory.
//!
//! Every implementation must make an object appear atomically, and must allow it to be overwritten.

use bytes::Bytes;
use quorate_go_compat::quote;
use std::ops::Range;
use thiserror::Error;

/// The maximum length of an object that is read without a listing.
pub const SMALL_BYTES_MAX: u64 = 1 << 20;

/// Why a call to the object store failed. No such error says that an object is damaged: only its bytes can show that.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum StorageError {
    /// The storage is down, busy or out of reach. The text names the operation, and has the error of the client library or the
    /// operating system.
    #[error("{0}")]
    Unavailable(String),
    /// A setting or a permission is wrong, the destination is full, or the object is archived. The text is as in `Unavailable`.
    #[error("{0}")]
    Refused(String),
    /// The URL has no bucket.
    #[error("{}: a bucket is missing", quote(url.as_bytes()))]
    MissingBucket { url: String },
    /// The bucket's name has a character that no provider allows.
    #[error("{}: the name of a bucket has only letters, digits, dots and hyphens", quote(url.as_bytes()))]
    InvalidBucket { url: String },
    /// The URL's scheme is that of no known provider.
    #[error("{}: say s3://, gs://, az:// or file://", quote(url.as_bytes()))]
    UnknownScheme { url: String },
    /// The S3 endpoint is not an HTTP URL.
    #[error("AWS_ENDPOINT must begin with https:// or http://")]
    EndpointWithoutScheme,
    /// The S3 endpoint has credentials, which error messages would repeat.
    #[error("AWS_ENDPOINT must hold no user or password")]
    EndpointWithCredentials,
    /// The path of a directory is not absolute.
    #[error("{path}: a directory needs its whole path, from / on")]
    RelativePath { path: String },
    /// A directory that is to be written is neither empty nor a backup destination.
    #[error("{path}: this directory holds other things; make an empty one for backups")]
    ForeignDirectory { path: String },
    /// A directory holds no series, although a backup was started there. A mount point without its file system looks like this.
    #[error("{path} holds no backup; if it is a mount point, mount its file system")]
    NoBackup { path: String },
    /// A directory lies on a file system that is configured, but not mounted.
    #[error("{mount_point} is not mounted, although /etc/fstab lists it. Mount it, or remove that line if it is stale")]
    NotMounted { mount_point: String },
    /// The path names one series instead of the destination that holds it.
    #[error("{parent}/{series} is one series of a backup: name the directory {parent}, and add --order={series}")]
    SeriesDirectory { parent: String, series: String },
    /// A call to the file system has not returned, as on a mount whose server is gone.
    #[error("{path} has not responded for {seconds} s; its mount may hang")]
    Hung { path: String, seconds: u64 },
    /// A listing brings no further objects, and does not end.
    #[error("cannot list: the listing does not end")]
    ListingStalled,
    /// A listing needs more memory than it may take.
    #[error("cannot list: the destination holds too many objects; give backups a directory of their own")]
    TooManyObjects,
    /// An object that was just written cannot be read back.
    #[error("the destination does not keep what is written to it")]
    WriteLost,
}

impl StorageError {
    /// Whether the call fails until an operator acts. Otherwise the next attempt may succeed.
    pub fn is_permanent(&self) -> bool {
        !matches!(self, Self::Unavailable(_) | Self::Hung { .. } | Self::ListingStalled | Self::WriteLost)
    }
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The object's path below the storage's URL.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// Changes when the object is written again or moves to another tier, as far as the storage tells.
    pub version: String,
}

/// A part of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectRange {
    /// The object's path.
    pub name: String,
    /// The range of bytes to read.
    pub range: Range<u64>,
}

/// The objects below one URL. Every call blocks until it is done, or fails when it makes no progress.
pub trait ObjectStorage: Send + Sync {
    /// Writes a whole object.
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), StorageError>;

    /// Begins an object that is too large for memory. It appears with [`Upload::finish`], and never if it is dropped
    /// before.
    fn begin(&self, name: &str) -> Result<Box<dyn Upload + '_>, StorageError>;

    /// Reads a whole object of at most [`SMALL_BYTES_MAX`]; `None`: it is not there.
    fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError>;

    /// The objects below a directory (empty: all), in the order of their names. Files that a killed writer left are among
    /// them. It fails if any of them cannot be listed.
    fn list(&self, directory: &str) -> Result<Vec<ObjectInfo>, StorageError>;

    /// Lists all objects, but leaves out the series that belong to another user. So it cannot prove that a series is absent.
    fn list_permitted(&self) -> Result<Vec<ObjectInfo>, StorageError> {
        self.list("")
    }

    /// Whether the URL may lead to another place at times, as a directory's path does while its file system is not mounted.
    fn may_be_unmounted(&self) -> bool {
        false
    }

    /// Reads parts, in order. The following ones may be fetched while one is used.
    fn read<'a>(&'a self, parts: Vec<ObjectRange>) -> Box<dyn Iterator<Item = Result<Bytes, StorageError>> + 'a>;

    /// Removes objects. Those that are gone already are no error.
    fn remove(&self, names: &[String]) -> Result<(), StorageError>;
}

/// An object that is being written.
pub trait Upload {
    /// Appends bytes.
    fn write(&mut self, bytes: Bytes) -> Result<(), StorageError>;

    /// Completes the upload, which makes the object visible.
    fn finish(self: Box<Self>) -> Result<(), StorageError>;
}
