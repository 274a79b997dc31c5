//! The records that one instance has.

use crate::instance::{Host, Instance};
use hickory_proto::rr::rdata::{CNAME, MX, NS, SRV, TXT};
use hickory_proto::rr::{Name, RData};
use std::net::IpAddr;

/// The seconds for which resolvers keep an answer, unless a record says otherwise.
pub(super) const TTL_S: u32 = 5;
/// Resolvers take a larger TTL for 0 (RFC 2181, section 8).
const TTL_S_MAX: u32 = i32::MAX as u32;
/// The default priority of an SRV record, which is CoreDNS's.
const PRIORITY: u16 = 10;
/// The default weight of an SRV record. HAProxy divides it by 256, and takes 0 for a server that gets no requests.
const WEIGHT: u16 = 100;
/// The longest string of a TXT record. A longer text has several.
const STRING_BYTES_MAX: usize = 255;

/// A record without its name.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Data {
    pub(super) data: RData,
    pub(super) ttl_s: u32,
}

/// Returns the records of an instance that has the name `own`. It has at least one, and at most one of each type.
pub(super) fn records_of(instance: &Instance, own: &Name, is_name_server: bool) -> Vec<Data> {
    let or = |given: u16, default: u16| if given == 0 { default } else { given };
    let mut records = Vec::new();

    if let Some(host) = &instance.host {
        let (address, target) = match host {
            Host::Address(IpAddr::V4(address)) => (RData::A((*address).into()), own.clone()),
            Host::Address(IpAddr::V6(address)) => (RData::AAAA((*address).into()), own.clone()),
            Host::Name(name) => {
                let name = Name::from_labels(name.split('.').map(str::as_bytes)).expect("`Host::parse` checked it");
                (RData::CNAME(CNAME(name.clone())), name)
            }
        };
        records.push(address);
        if is_name_server {
            records.push(RData::NS(NS(target.clone())));
        }

        let priority = or(instance.priority, PRIORITY);
        if instance.is_mail {
            records.push(RData::MX(MX::new(priority, target.clone())));
        }
        if instance.port != 0 {
            records.push(RData::SRV(SRV::new(priority, or(instance.weight, WEIGHT), instance.port, target)));
        }
    }

    if !instance.text.is_empty() {
        records.push(RData::TXT(
            TXT::try_new(instance.text.as_bytes().chunks(STRING_BYTES_MAX)).expect("`Instance::parse` bounds the text"),
        ));
    }

    let ttl_s = if instance.ttl_s == 0 { TTL_S } else { instance.ttl_s.min(TTL_S_MAX) };
    records.into_iter().map(|data| Data { data, ttl_s }).collect()
}
