//! The DNS zone that a prefix of keys describes.
//!
//! The key `PREFIX/web/host-7` has the name `host-7.web.ZONE`. As in CoreDNS's etcd plugin, a name also has the records of all names
//! below it, so `web.ZONE` lists every instance. A record is entered under each of these names when its key is written. A query is
//! then one lookup in a hash table, whatever the size of the zone.

mod hosts;
mod query;
mod records;
#[cfg(test)]
mod tests;

pub use hosts::{HostName, Hosts};
pub use query::{QUERY_BYTES_MAX, Response, Transport};

use crate::instance::{Host, Instance, Malformed, label};
use hickory_proto::rr::{Name, RData, RecordType};
use hosts::HOST_BYTES;
use indexmap::IndexMap;
use records::{Data, records_of};
use std::collections::HashMap;
use std::sync::Arc;

/// The most memory that a zone takes.
const BYTES_MAX: usize = 64 << 20;
/// Upper estimates of the memory of a key, of a record, and of a record's entry under one name. Texts count on top.
const KEY_BYTES: usize = 512;
const RECORD_BYTES: usize = 320;
const SET_ENTRY_BYTES: usize = 64;
/// The same for a name that a key may be the only one to have.
const NAME_BYTES: usize = 256;

/// The paths below which CoreDNS keeps the addresses of the zone's own name, and its name servers.
const APEX: &Path = "dns/apex/";
const NAME_SERVERS: &Path = "dns/ns/";

/// The name of a zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(Name);

impl Origin {
    /// Returns `None` if the text is no domain name.
    pub fn parse(text: &str) -> Option<Self> {
        let Host::Name(name) = Host::parse(text)? else { return None };
        Name::from_labels(name.split('.').map(str::as_bytes)).ok().map(Self)
    }
}

/// The reason why a key is not in the zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Skipped {
    /// The key makes no domain name.
    #[error("its name has an empty part, or is too long for a domain name")]
    Name,
    /// The value is no instance.
    #[error(transparent)]
    Value(#[from] Malformed),
    /// The zone has reached its memory limit.
    #[error("the zone has reached its limit of 64 MiB")]
    Full,
}

/// A name of the zone: its labels below the origin in lower case, from the top down, each followed by a slash. The origin's is empty.
type Path = str;

/// The records of one type under one name, each with the number of keys that have it. An `IndexMap` lets a query draw a few of them
/// at random without a visit to the others.
type RecordSet = IndexMap<Arc<Data>, u32>;

/// The owner names under which a key's records are published.
struct OwnerNames {
    path: Box<Path>,
    /// Whether the origin itself has the key's records. That holds only for keys that name the zone, as CoreDNS's do, because the
    /// others below such a prefix belong to other domains.
    is_at_origin: bool,
    /// The names `_TAG.SERVICE` of its tags.
    tagged: Vec<Box<Path>>,
}

/// A key that is in the zone.
struct Entry {
    owners: OwnerNames,
    records: Vec<Arc<Data>>,
    /// Its host name, if that is outside the zone.
    host: Option<Name>,
    bytes: usize,
}

/// The names and records of a zone.
pub struct Zone {
    origin: Name,
    /// Whether the keys are laid out for CoreDNS: they may begin with the zone's own labels, and describe the zone itself.
    is_of_coredns: bool,
    /// Whether the prefix ends in the zone's labels.
    prefix_names_zone: bool,
    entries: HashMap<Box<[u8]>, Entry>,
    /// A name exists exactly while it has a set here, and no set is empty.
    names: HashMap<Box<Path>, Vec<(RecordType, RecordSet)>>,
    bytes: usize,
    bytes_max: usize,
    /// Whether a key was skipped at the memory limit. The zone then cannot say that a name does not exist.
    is_partial: bool,
    /// The serial number of the SOA record.
    pub serial: u32,
    /// The host names outside the zone, whose addresses the server must enter.
    pub hosts: Hosts,
}

impl Zone {
    /// Creates an empty zone for the keys below a prefix.
    pub fn new(Origin(origin): Origin, prefix: &[u8]) -> Self {
        let labels: String = origin.iter().rev().map(|part| format!("/{}", label(part))).collect();
        Self {
            origin,
            // The prefixes of CoreDNS begin with a slash. Under any other, the owner of a service that is named like the zone's last
            // label could add addresses to every other service.
            is_of_coredns: prefix.starts_with(b"/"),
            prefix_names_zone: prefix.ends_with(format!("{labels}/").as_bytes()),
            entries: HashMap::new(),
            names: HashMap::new(),
            bytes: 0,
            bytes_max: BYTES_MAX,
            is_partial: false,
            serial: 0,
            hosts: Hosts::default(),
        }
    }

    /// Returns how many keys are in the zone.
    pub fn keys(&self) -> usize {
        self.entries.len()
    }

    /// Enters a key, which is given without the prefix, and replaces its earlier records.
    ///
    /// # Errors
    /// The key cannot be published. Its earlier records are gone all the same.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Skipped> {
        // The earlier host leaves last, so that a key that keeps its host also keeps the addresses.
        let earlier_host = self.remove(key);
        let inserted = self.insert(key, value);
        if let Some(host) = earlier_host {
            self.hosts.remove(&host);
        }
        inserted
    }

    /// Removes a key, which is given without the prefix.
    pub fn delete(&mut self, key: &[u8]) {
        if let Some(host) = self.remove(key) {
            self.hosts.remove(&host);
        }
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<(), Skipped> {
        let (mut owners, name) = self.name_of(key).ok_or(Skipped::Name)?;
        let instance = Instance::parse(value)?;
        owners.tag(&instance.tags);

        let is_name_server = self.is_of_coredns && owners.path.starts_with(NAME_SERVERS);
        let records: Vec<Arc<Data>> = records_of(&instance, &name, is_name_server).into_iter().map(Arc::new).collect();
        let host = records.iter().find_map(|record| match &record.data {
            RData::CNAME(target) if !self.origin.zone_of(target) => Some(target.0.clone()),
            _ => None,
        });

        let entry_bytes: usize = owners.names().map(|name| SET_ENTRY_BYTES * records.len() + name.len()).sum();
        let new_names = owners.names().filter(|name| !self.names.contains_key(*name)).count();
        let texts = key.len() + instance.text.len() + (owners.path.len() + NAME_BYTES) * records.len();
        let bytes =
            KEY_BYTES + RECORD_BYTES * records.len() + NAME_BYTES * records.len() * new_names + entry_bytes + texts;
        let bytes = bytes + host.as_ref().map_or(0, |_| HOST_BYTES);
        if self.bytes + bytes > self.bytes_max {
            self.is_partial = true;
            return Err(Skipped::Full);
        }

        for name in owners.names() {
            let sets = self.names.entry(name.into()).or_default();
            for record in &records {
                let kind = record.data.record_type();
                let index = sets.iter().position(|(of, _)| *of == kind).unwrap_or_else(|| {
                    sets.reserve_exact(1);
                    sets.push((kind, RecordSet::with_capacity(1)));
                    sets.len() - 1
                });
                *sets[index].1.entry(record.clone()).or_default() += 1;
            }
        }

        if let Some(host) = &host {
            self.hosts.add(host);
        }
        self.bytes += bytes;
        self.entries.insert(key.into(), Entry { owners, records, host, bytes });
        Ok(())
    }

    /// Removes the records of a key, and returns its host, which is still entered.
    fn remove(&mut self, key: &[u8]) -> Option<Name> {
        let Entry { owners, records, host, bytes } = self.entries.remove(key)?;
        self.bytes -= bytes;

        for name in owners.names() {
            let sets = self.names.get_mut(name).expect("a key's names exist");
            for record in &records {
                let kind = record.data.record_type();
                let (_, set) = sets.iter_mut().find(|(of, _)| *of == kind).expect("a key's records are entered");
                set[record] -= 1;
                if set[record] == 0 {
                    set.swap_remove(record);
                }
                // A set that was large once must not keep memory that no key is charged for.
                if set.len() * 4 < set.capacity() {
                    set.shrink_to_fit();
                }
            }

            sets.retain(|(_, set)| !set.is_empty());
            if sets.is_empty() {
                self.names.remove(name);
            }
        }
        host
    }

    fn name_of(&self, key: &[u8]) -> Option<(OwnerNames, Name)> {
        let mut labels = Vec::new();
        // A slash at the end adds no part.
        for part in key.split_inclusive(|&byte| byte == b'/') {
            let part = part.strip_suffix(b"/").unwrap_or(part);
            if part.is_empty() || labels.len() > u8::MAX.into() {
                return None;
            }
            labels.push(label(part));
        }

        // The keys of CoreDNS begin with the zone's own labels.
        let own = self.origin.iter().len();
        let is_whole = self.is_of_coredns
            && labels.len() >= own
            && self.origin.iter().rev().eq(labels[..own].iter().map(String::as_bytes));
        let labels = &labels[if is_whole { own } else { 0 }..];

        let is_at_origin = is_whole || self.is_of_coredns && self.prefix_names_zone;
        if labels.is_empty() && !is_at_origin {
            return None;
        }

        let name = Name::from_labels(labels.iter().rev().map(String::as_bytes).chain(self.origin.iter())).ok()?;
        let path: String = labels.iter().flat_map(|label| [label, "/"]).collect();
        Some((OwnerNames { path: path.into(), is_at_origin, tagged: Vec::new() }, name))
    }

    fn set(&self, path: &Path, kind: RecordType) -> Option<&RecordSet> {
        self.names.get(path)?.iter().find(|(of, _)| *of == kind).map(|(_, set)| set)
    }
}

impl OwnerNames {
    /// Adds a name for each tag. Its underscore keeps it apart from the names of instances, and makes HAProxy ask for SRV records.
    fn tag(&mut self, tags: &[String]) {
        let Some((service, _)) = self.path.trim_end_matches('/').rsplit_once('/') else { return };
        let path = |tag| format!("{service}/{}/", label(format!("_{tag}").as_bytes())).into();
        self.tagged = tags.iter().map(path).collect();
    }

    /// Returns the names under which the key's records are entered.
    fn names(&self) -> impl Iterator<Item = &Path> {
        let below = self.path.match_indices('/').map(|(end, _)| &self.path[..=end]);
        self.is_at_origin.then_some("").into_iter().chain(below).chain(self.tagged.iter().map(|path| &**path))
    }
}
