//! Answers a query as the authority of the zone. The server never recurses, and refuses every name outside the zone.
//!
//! The work for a query is bounded by the size of its response. A name with more records than fit gets a random choice of them, and
//! the response is marked as truncated.

use super::records::TTL_S;
use super::{Path, Zone};
use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{NS, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};
use std::collections::HashSet;

/// The largest query that is read. A real one has less than 500 bytes.
pub const QUERY_BYTES_MAX: usize = 1_232;
/// The largest response over UDP without EDNS, and with it. The latter passes every usual network unfragmented.
const UDP_BYTES: u16 = 512;
const EDNS_BYTES_MAX: u16 = 1_232;
/// The smallest record in a response, which is an IPv4 address with a compressed name.
const RECORD_BYTES_MIN: u16 = 16;
/// The most records of one type in a response over TCP.
const RECORDS_MAX: usize = 1_000;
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

/// The meaning of a name in the zone.
struct Located {
    path: String,
    /// Whether the name has the form `_SERVICE._tcp`, which has only SRV records (RFC 2782).
    is_service: bool,
}

impl Zone {
    /// Returns the response to a message, or `None` if it must get none. A zone that is not `is_current` reports a failure of the
    /// server, so that the client asks another one.
    pub fn respond(&self, message: &[u8], transport: Transport, is_current: bool) -> Option<Vec<u8>> {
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
            return response.to_vec().ok();
        };

        let bytes_max = match transport {
            Transport::Udp => request.max_payload().clamp(UDP_BYTES, EDNS_BYTES_MAX),
            Transport::Tcp => u16::MAX,
        };
        response.edns = request.edns.as_ref().map(|asked| {
            let mut edns = Edns::new();
            edns.set_max_payload(EDNS_BYTES_MAX).set_dnssec_ok(asked.flags().dnssec_ok);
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
            // One record more than can fit makes sure that a part of a set is marked as truncated.
            self.answer(query, RECORDS_MAX.min(usize::from(bytes_max / RECORD_BYTES_MIN) + 1), &mut response)
        };

        // The additional records are only a help. Their absence is no truncation (RFC 2181, section 9).
        let whole = encode(&response, bytes_max)?;
        let Header { metadata, counts } = Header::read(&mut BinDecoder::new(&whole)).ok()?;
        if !metadata.truncation || transport == Transport::Udp && response.additionals.is_empty() {
            return Some(whole);
        }
        response.additionals.clear();

        // No other transport would give the client more, and some clients discard a truncated response.
        if transport == Transport::Tcp {
            response.answers.truncate(counts.answers.into());
        }
        encode(&response, bytes_max)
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

            let records = self.records(&name, &located, query.query_type, count);
            if !records.is_empty() {
                response.additionals = self.addresses_of_targets(&records, count);
                response.answers.extend(records);
                return code;
            }

            let Some(alias) = self.alias(&name, &located) else { break };
            let RData::CNAME(target) = &alias.data else { break };
            name = target.0.clone();
            response.answers.push(alias);

            // The client follows an alias that leaves the zone.
            if !self.origin.zone_of(&name) {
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
            RecordType::SRV => self.draw(name, path, kind, count),
            _ if located.is_service => Vec::new(),
            RecordType::SOA if path.is_empty() => vec![self.soa(name)],
            RecordType::NS if path.is_empty() => {
                vec![Record::from_rdata(name.clone(), TTL_S, RData::NS(NS(self.origin.clone())))]
            }
            RecordType::CNAME => self.alias(name, located).into_iter().collect(),
            // One set is a whole answer to ANY (RFC 8482).
            RecordType::ANY => {
                let kinds = [RecordType::A, RecordType::AAAA, RecordType::CNAME, RecordType::TXT, RecordType::SOA];
                let mut sets = kinds.into_iter().map(|kind| self.records(name, located, kind, count));
                sets.find(|records| !records.is_empty()).unwrap_or_default()
            }
            _ => self.draw(name, path, kind, count),
        }
    }

    /// Returns one of the host names of a name's instances, if none of them has an address.
    fn alias(&self, name: &Name, located: &Located) -> Option<Record> {
        let path = located.path.as_str();
        let has_address = [RecordType::A, RecordType::AAAA].into_iter().any(|kind| self.set(path, kind).is_some());
        if has_address || located.is_service || path.is_empty() {
            return None;
        }

        // A host name within the zone may have gone, and another instance is then the better choice.
        let is_gone = |alias: &Record| matches!(&alias.data, RData::CNAME(target) if self.origin.zone_of(target) && self.locate(target).is_none());
        self.draw(name, path, RecordType::CNAME, ALIASES_MAX).into_iter().min_by_key(is_gone)
    }

    fn draw(&self, name: &Name, path: &Path, kind: RecordType, count: usize) -> Vec<Record> {
        let Some(set) = self.set(path, kind) else { return Vec::new() };
        let indices = rand::seq::index::sample(&mut rand::rng(), set.len(), count.min(set.len()));
        let drawn: Vec<_> = indices.into_iter().filter_map(|index| Some(set.get_index(index)?.0)).collect();

        // The records of a set must differ, and must have the same TTL (RFC 2181, section 5).
        let ttl_s = drawn.iter().map(|record| record.ttl_s).min().unwrap_or(TTL_S);
        let has_one_ttl = drawn.iter().all(|record| record.ttl_s == ttl_s);
        let mut seen = HashSet::new();
        let distinct = drawn.into_iter().filter(|record| has_one_ttl || seen.insert(&record.data));

        // Texts can be long, so they are copied only until the largest response is full.
        let mut text_bytes = 0;
        let fitting = distinct.take_while(|record| {
            let has_room = text_bytes <= count * usize::from(RECORD_BYTES_MIN) * 8;
            if let RData::TXT(text) = &record.data {
                text_bytes += text.txt_data.iter().map(|string| string.len()).sum::<usize>();
            }
            has_room
        });
        fitting.map(|record| Record::from_rdata(name.clone(), ttl_s, record.data.clone())).collect()
    }

    /// Returns the addresses of the SRV records' targets in the zone, or none if they are more than `count`.
    fn addresses_of_targets(&self, records: &[Record], count: usize) -> Vec<Record> {
        let mut addresses = Vec::new();
        let mut seen = HashSet::new();
        for record in records {
            let RData::SRV(SRV { target, .. }) = &record.data else { break };
            if let Some(Located { path, .. }) = self.origin.zone_of(target).then(|| self.locate(target)).flatten()
                && seen.insert(path.clone())
            {
                addresses.extend(self.draw(target, &path, RecordType::A, count));
                addresses.extend(self.draw(target, &path, RecordType::AAAA, count));
            }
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
