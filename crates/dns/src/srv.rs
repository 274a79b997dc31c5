//! Asks the system's name servers for the SRV records of a service, and for the names of an address.
//!
//! This is a stub resolver with the error texts of Go's. `hickory-proto` writes and reads the messages. A response counts only if
//! it repeats the query's random id and its question.

use crate::configuration::Configuration;
use hickory_proto::op::{Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

/// The largest response over UDP without EDNS. A server truncates a longer one, and the query is repeated over TCP.
const UDP_BYTES_MAX: usize = 512;

/// One SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Srv {
    /// Clients try the lowest priority first.
    pub priority: u16,
    /// The target's share among those of equal priority.
    pub weight: u16,
    /// The port at which the target listens.
    pub port: u16,
    /// The host name, with a dot at its end.
    pub target: String,
}

/// A name server's response to a query.
#[derive(Debug, PartialEq)]
enum Response {
    Records(Vec<Srv>),
    /// The targets of PTR records.
    Names(Vec<String>),
    /// The name does not exist, or it has no records of the wanted type.
    NoRecords,
    /// The response did not fit into a datagram.
    Truncated,
    ServerFailure,
}

/// Returns the SRV records of a name. A name without a dot at its end is also tried in the system's search domains.
///
/// # Errors
/// The reason why there are no records, in Go's words.
pub fn look_up(name: &str) -> Result<Vec<Srv>, String> {
    look_up_by(&system_configuration(), name)
}

/// Returns all names of an address: those in `/etc/hosts`, or else its PTR records. The C library's lookup gives only the first.
pub fn names_of(address: IpAddr) -> Vec<String> {
    let listed = names_in_hosts(&std::fs::read_to_string("/etc/hosts").unwrap_or_default(), address);
    if !listed.is_empty() {
        return listed;
    }

    match query_servers(&system_configuration(), &Name::from(address).to_ascii(), RecordType::PTR) {
        Ok(Response::Names(names)) => names,
        _ => Vec::new(),
    }
}

fn names_in_hosts(hosts: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in hosts.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().and_then(|word| word.parse().ok()) == Some(address) {
            names.extend(words.map(str::to_owned));
        }
    }
    names
}

fn system_configuration() -> Configuration {
    Configuration::read(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
}

fn look_up_by(configuration: &Configuration, name: &str) -> Result<Vec<Srv>, String> {
    let mut failure = None;
    for whole in configuration.qualified_names(name) {
        match query_servers(configuration, &whole, RecordType::SRV) {
            Ok(Response::Records(records)) => return Ok(records),
            Ok(_) => {}
            Err(reason) => failure = failure.or(Some(reason)),
        }
    }

    let reason = failure.unwrap_or_else(|| format!("on {}: no such host", configuration.servers[0]));
    Err(format!("lookup {name} {reason}"))
}

/// Asks one server after the other until one gives a valid response.
fn query_servers(configuration: &Configuration, name: &str, kind: RecordType) -> Result<Response, String> {
    let mut last = String::new();
    for _ in 0..configuration.attempts {
        for &server in &configuration.servers {
            let reason = match query_server(server, name, kind, configuration.timeout) {
                Ok(Response::ServerFailure | Response::Truncated) => "server misbehaving".to_owned(),
                Ok(response) => return Ok(response),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    "i/o timeout".to_owned()
                }
                Err(error) => error.to_string(),
            };
            last = format!("on {server}: {reason}");
        }
    }
    Err(last)
}

fn query_server(server: SocketAddr, name: &str, kind: RecordType, timeout: Duration) -> io::Result<Response> {
    let query = query(name, kind).ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, "no such host"))?;

    let any: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any)?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.send(&query.to_vec().map_err(io::Error::other)?)?;

    let mut bytes = [0; UDP_BYTES_MAX];
    loop {
        let length = socket.recv(&mut bytes)?;
        match read_response(&bytes[..length], &query) {
            None => {}
            Some(Response::Truncated) => return query_over_tcp(server, &query, timeout),
            Some(response) => return Ok(response),
        }
    }
}

fn query_over_tcp(server: SocketAddr, query: &Message, timeout: Duration) -> io::Result<Response> {
    let mut stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;

    let bytes = query.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(bytes.len()).expect("a name has at most 255 bytes");
    stream.write_all(&[&length.to_be_bytes()[..], &bytes].concat())?;

    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut bytes = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut bytes)?;
    Ok(read_response(&bytes, query).unwrap_or(Response::ServerFailure))
}

/// Returns a query with a random id, or `None` if the text is no domain name.
fn query(name: &str, kind: RecordType) -> Option<Message> {
    let name = Name::from_labels(name.trim_end_matches('.').split('.').map(str::as_bytes)).ok()?;

    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name, kind));
    Some(message)
}

/// Returns `None` for a message that is malformed or responds to another query.
fn read_response(bytes: &[u8], query: &Message) -> Option<Response> {
    // The sections are read one by one, because a truncated response may end in the middle of a record.
    let mut decoder = BinDecoder::new(bytes);
    let Header { metadata, counts, .. } = Header::read(&mut decoder).ok()?;
    let is_response = metadata.id == query.metadata.id && metadata.message_type == MessageType::Response;
    if !is_response || Message::read_queries(&mut decoder, counts.queries.into()).ok()? != query.queries {
        return None;
    }

    match metadata.response_code {
        _ if metadata.truncation => return Some(Response::Truncated),
        ResponseCode::NoError => {}
        ResponseCode::NXDomain => return Some(Response::NoRecords),
        _ => return Some(Response::ServerFailure),
    }

    let text = |name: &Name| name.iter().map(|label| format!("{}.", String::from_utf8_lossy(label))).collect();
    let (mut records, mut names) = (Vec::new(), Vec::new());
    for _ in 0..counts.answers {
        match Record::read(&mut decoder).ok()? {
            Record { dns_class: DNSClass::IN, data: RData::SRV(srv), .. } => {
                records.push(Srv {
                    priority: srv.priority,
                    weight: srv.weight,
                    port: srv.port,
                    target: text(&srv.target),
                });
            }
            Record { dns_class: DNSClass::IN, data: RData::PTR(name), .. } => names.push(text(&name)),
            _ => {}
        }
    }

    Some(match (records.is_empty(), names.is_empty()) {
        (false, _) => Response::Records(records),
        (true, false) => Response::Names(names),
        (true, true) => Response::NoRecords,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE: &str = "_etcd-client._tcp.example.com";

    /// Returns a response with one record, whose target points to the name in the question.
    fn response(query: &[u8]) -> Vec<u8> {
        let mut message = query.to_vec();
        message[2..8].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 1]);
        message.extend_from_slice(&[0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60, 0, 11]);
        message.extend_from_slice(&[0, 1, 0, 2, 0x09, 0x4b, 2, b'm', b'1', 0xc0, 12]);
        message
    }

    #[test]
    fn an_address_has_all_of_its_names() {
        let address = IpAddr::from([10, 0, 0, 1]);
        assert_eq!(
            names_in_hosts("10.0.0.1 a b # c\r\n10.0.0.11 d\n#10.0.0.1 e\n\n10.0.0.1\tf", address),
            ["a", "b", "f"]
        );

        let query = query(&Name::from(address).to_ascii(), RecordType::PTR).unwrap();
        assert_eq!(query.queries[0].name().to_ascii(), "1.0.0.10.in-addr.arpa.");
        let mut response = query.clone();
        response.metadata.message_type = MessageType::Response;
        let names = ["a.test.", "b.test."].map(str::to_owned);
        for name in &names {
            let target = hickory_proto::rr::rdata::PTR(Name::from_ascii(name).unwrap());
            response.add_answer(Record::from_rdata(Name::from(address), 5, RData::PTR(target)));
        }
        assert_eq!(read_response(&response.to_vec().unwrap(), &query), Some(Response::Names(names.into())));
    }

    #[test]
    fn responses_are_read() {
        let query = query(SERVICE, RecordType::SRV).unwrap();
        let record = Srv { priority: 1, weight: 2, port: 2379, target: format!("m1.{SERVICE}.") };
        let whole = response(&query.to_vec().unwrap());
        assert_eq!(read_response(&whole, &query), Some(Response::Records(vec![record])));
        for length in 0..whole.len() {
            assert_eq!(read_response(&whole[..length], &query), None, "{length} bytes");
        }

        let changed = |at: usize, bytes: &[u8], missing: usize| {
            let mut message = whole[..whole.len() - missing].to_vec();
            message[at..at + bytes.len()].copy_from_slice(bytes);
            read_response(&message, &query)
        };
        assert_eq!(changed(2, &[0x83, 0x80], 0), Some(Response::Truncated));
        assert_eq!(changed(2, &[0x83, 0x80], 5), Some(Response::Truncated));
        assert_eq!(changed(2, &[0x81, 0x83], 0), Some(Response::NoRecords));
        assert_eq!(changed(2, &[0x81, 0x82], 0), Some(Response::ServerFailure));
        assert_eq!(changed(2, &[0x01, 0x00], 0), None, "a query");
        assert_eq!(changed(0, &[!whole[0]], 0), None, "another id");
        assert_eq!(changed(14, b"x", 0), None, "another name");
        assert!(changed(14, b"E", 0).is_some(), "the same name in another case");

        let last = whole.len() - 2;
        assert_eq!(changed(last, &[0xc0, u8::try_from(last).unwrap()], 0), None, "a name that points to itself");
    }

    #[test]
    fn empty_and_long_labels_are_refused() {
        assert_eq!(query("a..b", RecordType::SRV), None);
        assert_eq!(query(&"x".repeat(64), RecordType::SRV), None);
    }

    #[test]
    fn a_server_is_asked_over_udp() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut configuration = Configuration::read("");
        configuration.servers = vec![server.local_addr().unwrap()];
        let serving = std::thread::spawn(move || {
            let mut bytes = [0; UDP_BYTES_MAX];
            let (length, client) = server.recv_from(&mut bytes).unwrap();
            server.send_to(&[0; 3], client).unwrap();
            server.send_to(&response(&bytes[..length]), client).unwrap();
        });

        let found = look_up_by(&configuration, SERVICE).unwrap();
        assert_eq!((found.len(), found[0].port), (1, 2379));
        serving.join().unwrap();
    }
}
