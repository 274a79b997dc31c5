//! Answers a query as the zone's authoritative server. The server never recurses, and refuses every name outside the zone.
//!
//! The work for a query is bounded by the size of its response. A name with more records than fit gets a random choice of them, and
//! the response is marked as truncated.

use super::records::TTL_S;
use super::{APEX, NAME_SERVERS, Path, Zone};
use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsCode;
use hickory_proto::rr::rdata::{CNAME, NS, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};
use std::collections::HashSet;

/// The largest query that is read. A real one has less than 500 bytes.
pub const QUERY_BYTES_MAX: usize = 1_232;
/// The largest response over UDP without EDNS, and with it. Within these bounds the client's size counts, since HAProxy does not
/// turn to TCP, and takes a truncated answer for all instances.
const UDP_BYTES: u16 = 512;
const EDNS_BYTES_MAX: u16 = 16 << 10;
/// The smallest record in a response, which is an IPv4 address with a compressed name.
const RECORD_BYTES_MIN: u16 = 16;
/// The most records of one type in a response over TCP.
const RECORDS_MAX: usize = 1_000;
/// BIND fails a lookup whose answer has more records of one type (`max-records-per-type`).
const BIND_RECORDS_MAX: usize = 100;
/// The most aliases that are followed within the zone.
const ALIASES_MAX: usize = 8;
/// The SOA record's times for secondary servers, in seconds. No server uses them, since the zone cannot be transferred.
const REFRESH_S: i32 = 3_600;
const RETRY_S: i32 = 600;
const EXPIRE_S: i32 = 86_400;

/// The way on which a query has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// A datagram.
    Udp,
    /// A connection.
    Tcp,
}

/// The response to a query.
pub struct Response {
    /// The encoded message.
    pub bytes: Vec<u8>,
    /// Whether it says that a name or its records do not exist, although a newer zone might have them. A resolver believes that,
    /// and asks no other server.
    pub is_denial: bool,
}

/// The meaning of a name in the zone.
struct Located {
    path: String,
    /// Whether the name has the form `_SERVICE._tcp`, which has only SRV records (RFC 2782).
    is_service: bool,
}

impl Zone {
    /// Returns the response to a message, or `None` if it must get none. A zone that is not `is_current` reports a failure of the
    /// server, so that the client asks another one.
    pub fn respond(&self, message: &[u8], transport: Transport, is_current: bool) -> Option<Response> {
        // A response to a response could begin an endless exchange between two servers.
        let Header { metadata, counts } = Header::read(&mut BinDecoder::new(message)).ok()?;
        if metadata.message_type != MessageType::Query {
            return None;
        }

        let mut response = Message::response(metadata.id, metadata.op_code);
        response.metadata = Metadata::response_from_request(&metadata);

        // The counts are checked first, so that no message makes the parser read many records.
        let is_plain = counts.queries == 1 && counts.answers == 0 && counts.authorities == 0 && counts.additionals <= 1;
        let request = (is_plain && message.len() <= QUERY_BYTES_MAX).then(|| Message::from_vec(message).ok()).flatten();
        let Some(request) = request.filter(|_| metadata.op_code == OpCode::Query) else {
            let is_query = metadata.op_code == OpCode::Query;
            response.metadata.response_code = if is_query { ResponseCode::FormErr } else { ResponseCode::NotImp };
            return Some(Response { bytes: response.to_vec().ok()?, is_denial: false });
        };

        let bytes_max = match transport {
            Transport::Udp => request.max_payload().clamp(UDP_BYTES, EDNS_BYTES_MAX),
            Transport::Tcp => u16::MAX,
        };
        response.edns = request.edns.as_ref().map(|asked| {
            let mut edns = Edns::new();
            edns.set_max_payload(QUERY_BYTES_MAX as u16).set_dnssec_ok(asked.flags().dnssec_ok);
            edns
        });

        let query = request.queries.first()?;
        response.queries.push(query.clone());
        response.metadata.response_code = if request.version() > 0 {
            ResponseCode::BADVERS
        } else if !self.is_served(query) {
            ResponseCode::Refused
        } else if !is_current {
            ResponseCode::ServFail
        } else {
            // Only BIND sends both of these by default. Other clients, such as HAProxy, need all instances.
            let is_bind = |edns: &Edns| edns.flags().dnssec_ok && edns.option(EdnsCode::Cookie).is_some();
            let count_max = if request.edns.as_ref().is_some_and(is_bind) { BIND_RECORDS_MAX } else { RECORDS_MAX };

            // One record more than can fit makes sure that a part of a set is marked as truncated.
            self.answer(query, count_max.min(usize::from(bytes_max / RECORD_BYTES_MIN) + 1), &mut response)
        };

        let is_denial = self.is_denial(query, &response);

        // The additional records are only a help. Their absence is no truncation (RFC 2181, section 9).
        let whole = encode(&response, bytes_max)?;
        let Header { metadata, counts } = Header::read(&mut BinDecoder::new(&whole)).ok()?;
        if !metadata.truncation || transport == Transport::Udp && response.additionals.is_empty() {
            return Some(Response { bytes: whole, is_denial });
        }
        response.additionals.clear();

        // No other transport would give the client more, and some clients discard a truncated response.
        if transport == Transport::Tcp {
            response.answers.truncate(counts.answers.into());
        }
        Some(Response { bytes: encode(&response, bytes_max)?, is_denial })
    }

    /// Returns the value of [`Response::is_denial`].
    fn is_denial(&self, query: &Query, response: &Message) -> bool {
        // Only a negative response has a record in this section.
        if response.authorities.is_empty() {
            return false;
        }
        let name = response.answers.last().and_then(target_of).unwrap_or(&query.name);
        let Some(located) = self.locate(name) else { return true };

        // Resolvers ask for `_tcp` on their way to a service's name (RFC 9156). It never has records.
        if located.is_service {
            return query.query_type == RecordType::SRV;
        }
        match query.query_type {
            // Clients ask for both families, and some fail the whole lookup if one query fails. So the lack of one family
            // counts as a part of the answer for the other. The origin lies on the way to every name.
            RecordType::A | RecordType::AAAA => {
                let lacks = |kind| self.records(name, &located, kind, 1).is_empty();
                !located.path.is_empty() && lacks(RecordType::A) && lacks(RecordType::AAAA)
            }
            kind => matches!(kind, RecordType::SRV | RecordType::TXT | RecordType::MX | RecordType::ANY),
        }
    }

    fn is_served(&self, query: &Query) -> bool {
        let is_transfer = matches!(query.query_type, RecordType::AXFR | RecordType::IXFR);
        matches!(query.query_class, DNSClass::IN | DNSClass::ANY) && self.origin.zone_of(&query.name) && !is_transfer
    }

    /// Fills the sections of a response with at most `count` records of the asked type, and returns its code.
    fn answer(&self, query: &Query, count: usize, response: &mut Message) -> ResponseCode {
        response.metadata.authoritative = true;

        let mut name = query.name.clone();
        let mut code = ResponseCode::NoError;
        loop {
            let Some(located) = self.locate(&name) else {
                code = ResponseCode::NXDomain;
                break;
            };

            if self.awaits_lookup(&name, &located.path, count) {
                response.answers.clear();
                return ResponseCode::ServFail;
            }

            let records = self.records(&name, &located, query.query_type, count);
            if !records.is_empty() {
                response.additionals = self.addresses_of_targets(&records, count);
                response.answers.extend(records);
                return code;
            }

            let Some(alias) = self.alias(&name, &located, query.query_type) else { break };
            let RData::CNAME(target) = &alias.data else { break };
            name = target.0.clone();
            response.answers.push(alias);

            if !self.origin.zone_of(&name) {
                response.answers.extend(self.addresses_of_host(&name, query.query_type, count));
                return code;
            }
            if response.answers.len() >= ALIASES_MAX {
                response.answers.clear();
                return ResponseCode::ServFail;
            }
        }

        if self.is_partial && code == ResponseCode::NXDomain {
            response.answers.clear();
            return ResponseCode::ServFail;
        }

        // The SOA record says how long resolvers may remember that there is nothing (RFC 2308).
        response.authorities.push(self.soa(&self.origin));
        code
    }

    /// Finds a name of the zone. Returns `None` if it does not exist.
    fn locate(&self, name: &Name) -> Option<Located> {
        let below = name.iter().len().checked_sub(self.origin.iter().len())?;
        let labels: Vec<&[u8]> = name.iter().take(below).collect();
        let existing = |first: Option<&[u8]>, rest: &[&[u8]]| {
            let mut path = String::new();
            for label in rest.iter().rev().chain(&first) {
                // A slash in a label must not pass for the end of that label.
                path.push_str(str::from_utf8(label).ok().filter(|label| !label.contains('/'))?);
                path.push('/');
            }
            path.make_ascii_lowercase();
            (path.is_empty() || self.names.contains_key(path.as_str())).then_some(path)
        };

        if let Some(path) = existing(None, &labels) {
            return Some(Located { path, is_service: false });
        }

        let is_protocol = |label: &[u8]| label.eq_ignore_ascii_case(b"_tcp") || label.eq_ignore_ascii_case(b"_udp");
        let path = match labels.as_slice() {
            [[b'_', service @ ..], protocol, rest @ ..] if is_protocol(protocol) => existing(Some(service), rest)?,
            // This name has no records, but it must exist. Else resolvers conclude that no name below it does (RFC 8020).
            [protocol, rest @ ..] if is_protocol(protocol) => existing(None, rest)? + "_tcp/",
            _ => return None,
        };
        Some(Located { path, is_service: true })
    }

    /// Returns up to `count` records of a name, in random order.
    fn records(&self, name: &Name, located: &Located, kind: RecordType, count: usize) -> Vec<Record> {
        let path = located.path.as_str();
        match kind {
            RecordType::SRV => self.sample(name, path, kind, count),
            _ if located.is_service => Vec::new(),
            RecordType::SOA if path.is_empty() => vec![self.soa(name)],
            // Below the origin, such a record would delegate a part of the zone.
            RecordType::NS if !path.is_empty() => Vec::new(),
            // A resolver prefers this answer to the parent zone's delegation, so it must not name a server that nobody has set.
            RecordType::NS => self.sample(name, NAME_SERVERS, kind, count),
            RecordType::A | RecordType::AAAA if !self.is_alias(located) => {
                let has_apex = path.is_empty() && self.is_of_coredns && self.names.contains_key(APEX);
                self.addresses(name, if has_apex { APEX } else { path }, kind, count)
            }
            RecordType::CNAME => self.alias(name, located, kind).into_iter().collect(),
            // One set is a whole answer to ANY (RFC 8482).
            RecordType::ANY => {
                let kinds = [RecordType::A, RecordType::AAAA, RecordType::CNAME, RecordType::TXT, RecordType::SOA];
                let mut sets = kinds.into_iter().map(|kind| self.records(name, located, kind, count));
                sets.find(|records| !records.is_empty()).unwrap_or_default()
            }
            _ => self.sample(name, path, kind, count),
        }
    }

    /// Returns the addresses of a name's instances, also of those that have host names.
    fn addresses(&self, name: &Name, path: &Path, kind: RecordType, count: usize) -> Vec<Record> {
        let mut records = self.sample(name, path, kind, count);
        let aliases = self.sample(name, path, RecordType::CNAME, count);
        let Some(alias_ttl_s) = aliases.first().map(|alias| alias.ttl) else { return records };

        for target in aliases.iter().filter_map(target_of) {
            records.extend(self.addresses_of_host(target, kind, count));
            if records.len() >= 2 * count {
                break;
            }
        }

        let ttl_s = records.iter().map(|record| record.ttl).fold(alias_ttl_s, u32::min);
        // The order of a hash set is random, as that of an answer must be.
        let distinct: HashSet<RData> = records.into_iter().map(|record| record.data).collect();
        distinct.into_iter().take(count).map(|data| Record::from_rdata(name.clone(), ttl_s, data)).collect()
    }

    fn awaits_lookup(&self, name: &Name, path: &Path, count: usize) -> bool {
        let awaited = &self.hosts.awaited;
        !awaited.is_empty()
            && self
                .sample(name, path, RecordType::CNAME, count)
                .iter()
                .filter_map(target_of)
                .any(|host| awaited.contains(host))
    }

    /// Returns the addresses of a host inside or outside the zone.
    fn addresses_of_host(&self, host: &Name, kind: RecordType, count: usize) -> Vec<Record> {
        if self.origin.zone_of(host) {
            return self.locate(host).map(|located| self.sample(host, &located.path, kind, count)).unwrap_or_default();
        }
        self.hosts.records(host, kind).map(|data| Record::from_rdata(host.clone(), TTL_S, data)).collect()
    }

    /// Returns whether a name stands for one of its instances' host names, because none of them has an address.
    fn is_alias(&self, Located { path, is_service }: &Located) -> bool {
        let has_address = [RecordType::A, RecordType::AAAA].into_iter().any(|kind| self.set(path, kind).is_some());
        !(has_address || *is_service || path.is_empty())
    }

    /// Returns one of the host names of a name that is an alias, for a query of this `kind`.
    fn alias(&self, name: &Name, located: &Located, kind: RecordType) -> Option<Record> {
        if !self.is_alias(located) {
            return None;
        }

        // A host name may have gone, and another instance is then the better choice.
        let is_gone = |host: &Name| match self.origin.zone_of(host) {
            true => self.locate(host).is_none(),
            false => self.hosts.records(host, kind).next().is_none(),
        };
        let aliases = self.sample(name, &located.path, RecordType::CNAME, ALIASES_MAX);
        aliases.into_iter().min_by_key(|alias| {
            target_of(alias).map(|host| (is_gone(host), is_gone(host) && self.origin.zone_of(host)))
        })
    }

    fn sample(&self, name: &Name, path: &Path, kind: RecordType, count: usize) -> Vec<Record> {
        let Some(set) = self.set(path, kind) else { return Vec::new() };
        let indices = rand::seq::index::sample(&mut rand::rng(), set.len(), count.min(set.len()));
        let sampled: Vec<_> = indices.into_iter().filter_map(|index| Some(set.get_index(index)?.0)).collect();

        // The records of a set must differ, and must have the same TTL (RFC 2181, section 5).
        let ttl_s = sampled.iter().map(|record| record.ttl_s).min().unwrap_or(TTL_S);
        let has_one_ttl = sampled.iter().all(|record| record.ttl_s == ttl_s);
        let mut seen = HashSet::new();
        let distinct = sampled.into_iter().filter(|record| has_one_ttl || seen.insert(&record.data));

        // Texts can be long, so they are copied only until the largest response is full.
        let mut text_bytes = 0;
        let fitting = distinct.take_while(|record| {
            let fits = text_bytes <= count * usize::from(RECORD_BYTES_MIN) * 8;
            if let RData::TXT(text) = &record.data {
                text_bytes += text.txt_data.iter().map(|string| string.len()).sum::<usize>();
            }
            fits
        });
        fitting.map(|record| Record::from_rdata(name.clone(), ttl_s, record.data.clone())).collect()
    }

    /// Returns the addresses of the records' targets, or none if they are more than `count`.
    fn addresses_of_targets(&self, records: &[Record], count: usize) -> Vec<Record> {
        let mut addresses = Vec::new();
        let mut seen = HashSet::new();
        for target in records.iter().filter_map(target_of).filter(|target| seen.insert(*target)) {
            addresses.extend(self.addresses_of_host(target, RecordType::A, count));
            addresses.extend(self.addresses_of_host(target, RecordType::AAAA, count));
            if addresses.len() >= count {
                return Vec::new();
            }
        }
        addresses
    }

    fn soa(&self, name: &Name) -> Record {
        let soa = SOA::new(self.origin.clone(), Name::root(), self.serial, REFRESH_S, RETRY_S, EXPIRE_S, TTL_S);
        Record::from_rdata(name.clone(), TTL_S, RData::SOA(soa))
    }
}

/// Returns the host that a record points to.
fn target_of(record: &Record) -> Option<&Name> {
    match &record.data {
        RData::SRV(SRV { target, .. }) | RData::CNAME(CNAME(target)) | RData::NS(NS(target)) => Some(target),
        _ => None,
    }
}

/// Encodes as many records as fit. If that is not all of them, the message is marked as truncated.
fn encode(message: &Message, bytes_max: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(UDP_BYTES.into());
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(bytes_max);
    message.emit(&mut encoder).ok()?;

    // A record that did not fit can leave its beginning after the end of the message.
    let length = encoder.offset();
    bytes.truncate(length);
    Some(bytes)
}
