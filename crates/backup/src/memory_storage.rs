//! An object store in memory that fails as real ones do.

use crate::storage::{ObjectInfo, ObjectRange, ObjectStorage, StorageError, Upload};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// How the next write or removal fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    /// The call succeeds.
    #[default]
    None,
    /// The call has no effect, and returns an error.
    Refused,
    /// The call takes effect, but returns an error.
    AnswerLost,
    /// Writes are refused, and removals succeed.
    Full,
}

/// Objects in memory. Clones share them.
#[derive(Clone, Default)]
pub struct MemoryStorage(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    fault: Fault,
    unreadable: Option<(String, StorageError)>,
    list_error: Option<StorageError>,
    requests: u64,
}

impl MemoryStorage {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nobody panics with it")
    }

    /// Sets the fault for all later writes and removals.
    pub fn fail(&self, fault: Fault) {
        self.state().fault = fault;
    }

    /// Makes every read of an object fail, although it is listed. `None` makes it readable again.
    pub fn fail_reads(&self, name: &str, error: Option<StorageError>) {
        self.state().unreadable = error.map(|error| (name.to_owned(), error));
    }

    /// Makes every listing fail. `None` makes listings work again.
    pub fn fail_listings(&self, error: Option<StorageError>) {
        self.state().list_error = error;
    }

    /// The number of requests so far.
    pub fn requests(&self) -> u64 {
        self.state().requests
    }

    /// Replaces an object's bytes, or removes it.
    pub fn overwrite(&self, name: &str, bytes: Option<Bytes>) {
        let mut state = self.state();
        state.objects.remove(name);
        if let Some(bytes) = bytes {
            state.objects.insert(name.to_owned(), bytes);
        }
    }

    /// An object's bytes.
    pub fn contents(&self, name: &str) -> Option<Bytes> {
        self.state().objects.get(name).cloned()
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<String, Bytes>)) -> Result<(), StorageError> {
        let mut state = self.state();
        state.requests += 1;
        if state.fault != Fault::Refused {
            change(&mut state.objects);
        }
        match state.fault {
            Fault::None | Fault::Full => Ok(()),
            Fault::Refused | Fault::AnswerLost => Err(StorageError::Unavailable("the object storage fails".to_owned())),
        }
    }
}

impl ObjectStorage for MemoryStorage {
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), StorageError> {
        if self.state().fault == Fault::Full {
            return Err(StorageError::Refused("the place is full".to_owned()));
        }
        self.change(|objects| drop(objects.insert(name.to_owned(), bytes)))
    }

    fn begin(&self, name: &str) -> Result<Box<dyn Upload + '_>, StorageError> {
        Ok(Box::new(MemoryUpload { storage: self, name: name.to_owned(), bytes: Vec::new() }))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        self.state().requests += 1;
        Ok(self.contents(name))
    }

    fn list(&self, directory: &str) -> Result<Vec<ObjectInfo>, StorageError> {
        let mut state = self.state();
        state.requests += 1;
        if let Some(error) = &state.list_error {
            return Err(error.clone());
        }

        let listed = state.objects.iter().filter(|(name, _)| name.starts_with(directory));
        Ok(listed
            .map(|(name, bytes)| ObjectInfo {
                name: name.clone(),
                bytes: bytes.len() as u64,
                version: blake3::hash(bytes).to_string(),
            })
            .collect())
    }

    fn read<'a>(&'a self, parts: Vec<ObjectRange>) -> Box<dyn Iterator<Item = Result<Bytes, StorageError>> + 'a> {
        Box::new(parts.into_iter().map(|ObjectRange { name, range }| {
            self.state().requests += 1;
            if let Some((_, error)) = self.state().unreadable.clone().filter(|(locked, _)| *locked == name) {
                return Err(error);
            }
            let object = self.contents(&name).ok_or_else(|| StorageError::Unavailable(format!("{name}: not found")))?;
            let end = (range.end as usize).min(object.len());
            Ok(object.slice((range.start as usize).min(end)..end))
        }))
    }

    fn remove(&self, names: &[String]) -> Result<(), StorageError> {
        self.change(|objects| names.iter().for_each(|name| drop(objects.remove(name))))
    }
}

struct MemoryUpload<'a> {
    storage: &'a MemoryStorage,
    name: String,
    bytes: Vec<u8>,
}

impl Upload for MemoryUpload<'_> {
    fn write(&mut self, bytes: Bytes) -> Result<(), StorageError> {
        self.bytes.extend_from_slice(&bytes);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<(), StorageError> {
        self.storage.put(&self.name, self.bytes.into())
    }
}
