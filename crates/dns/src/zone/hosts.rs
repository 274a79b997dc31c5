//! The addresses of the host names that instances have outside the zone.
//!
//! Forwarders pass an alias on as it is, and the C library does not follow one. So an answer must bring the addresses along. The
//! server looks them up ahead of the queries, and enters them here.

use hickory_proto::rr::{Name, RData, RecordType};
use indexmap::IndexSet;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

/// The most addresses of each family that are kept for a host.
const ADDRESSES_MAX: usize = 8;
/// An upper estimate of the memory of a host.
pub(super) const HOST_BYTES: usize = 1_024;

/// A host name outside the zone.
#[derive(Clone, Debug)]
pub struct HostName(Name);

impl HostName {
    /// Returns the name without its last dot, which would keep a resolver from using its search list.
    pub fn text(&self) -> String {
        self.0.to_ascii().trim_end_matches('.').to_owned()
    }
}

/// The host names that keys of a zone have.
#[derive(Default)]
pub struct Hosts {
    known: HashMap<Name, Known>,
    /// The names that were not looked up yet.
    new: IndexSet<Name>,
    /// The names whose first lookup since the member's start is not over. Other members know their addresses already.
    pub(super) awaited: HashSet<Name>,
}

#[derive(Default)]
struct Known {
    keys: u32,
    addresses: Box<[IpAddr]>,
}

impl Hosts {
    /// Returns all names.
    pub fn all(&self) -> Vec<HostName> {
        self.known.keys().cloned().map(HostName).collect()
    }

    /// Returns a name that was not looked up yet, once.
    pub fn take_new(&mut self) -> Option<HostName> {
        self.new.pop().map(HostName)
    }

    /// Enters the result of a lookup, unless no key has the name any more. After a failure, `None`, the known addresses stay.
    pub fn set(&mut self, HostName(name): &HostName, addresses: Option<&[IpAddr]>) {
        self.awaited.remove(name);
        let Some((known, addresses)) = self.known.get_mut(name).zip(addresses) else { return };
        let distinct: IndexSet<IpAddr> = addresses.iter().copied().collect();
        let family = |is_v4| distinct.iter().filter(move |address| address.is_ipv4() == is_v4).take(ADDRESSES_MAX);
        known.addresses = family(true).chain(family(false)).copied().collect();
    }

    /// Takes over the addresses from a zone that this one replaces.
    pub fn inherit(&mut self, former: &Self) {
        for (name, known) in &mut self.known {
            known.addresses = former.addresses(name).into();
            if !former.known.contains_key(name) {
                self.awaited.insert(name.clone());
            }
        }
    }

    pub(super) fn add(&mut self, name: &Name) {
        let known = self.known.entry(name.clone()).or_default();
        known.keys += 1;
        if known.keys == 1 {
            self.new.insert(name.clone());
        }
    }

    pub(super) fn remove(&mut self, name: &Name) {
        let known = self.known.get_mut(name).expect("a key's host is entered");
        known.keys -= 1;
        if known.keys == 0 {
            self.known.remove(name);
            self.new.swap_remove(name);
            self.awaited.remove(name);
        }
    }

    pub(super) fn addresses(&self, name: &Name) -> &[IpAddr] {
        self.known.get(name).map_or(&[], |known| &known.addresses)
    }

    /// Returns the A or AAAA records of a host.
    pub(super) fn records(&self, name: &Name, kind: RecordType) -> impl Iterator<Item = RData> {
        self.addresses(name).iter().map(|&address| RData::from(address)).filter(move |data| data.record_type() == kind)
    }
}
