//! Asks the system's name servers for the SRV records of a service.
//!
//! This is a stub resolver with the error texts of Go's. `hickory-proto` writes and reads the messages. A response counts only if
//! it repeats the query's random id and its question.

use crate::configuration::Configuration;
use hickory_proto::op::{Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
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
    /// The name does not exist, or it has no SRV records.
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
    look_up_by(&Configuration::read(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()), name)
}

fn look_up_by(configuration: &Configuration, name: &str) -> Result<Vec<Srv>, String> {
    let mut failure = None;
    for whole in configuration.whole_names(name) {
        match ask_all(configuration, &whole) {
            Ok(Some(records)) => return Ok(records),
            Ok(None) => {}
            Err(reason) => failure = failure.or(Some(reason)),
        }
    }

    let reason = failure.unwrap_or_else(|| format!("on {}: no such host", configuration.servers[0]));
    Err(format!("lookup {name} {reason}"))
}

/// Asks one server after the other until one gives a valid response. Returns `None` if the name has no records.
fn ask_all(configuration: &Configuration, name: &str) -> Result<Option<Vec<Srv>>, String> {
    let mut last = String::new();
    for _ in 0..configuration.attempts {
        for &server in &configuration.servers {
            let reason = match ask(server, name, configuration.timeout) {
                Ok(Response::Records(records)) => return Ok(Some(records)),
                Ok(Response::NoRecords) => return Ok(None),
                Ok(Response::ServerFailure | Response::Truncated) => "server misbehaving".to_owned(),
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

fn ask(server: SocketAddr, name: &str, timeout: Duration) -> io::Result<Response> {
    let query = query(name).ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, "no such host"))?;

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
            Some(Response::Truncated) => return ask_by_tcp(server, &query, timeout),
            Some(response) => return Ok(response),
        }
    }
}

fn ask_by_tcp(server: SocketAddr, query: &Message, timeout: Duration) -> io::Result<Response> {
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
fn query(name: &str) -> Option<Message> {
    let name = Name::from_labels(name.trim_end_matches('.').split('.').map(str::as_bytes)).ok()?;

    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name, RecordType::SRV));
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

    let mut records = Vec::new();
    for _ in 0..counts.answers {
        if let Record { dns_class: DNSClass::IN, data: RData::SRV(srv), .. } = Record::read(&mut decoder).ok()? {
            let target = srv.target.iter().map(|label| format!("{}.", String::from_utf8_lossy(label))).collect();
            records.push(Srv { priority: srv.priority, weight: srv.weight, port: srv.port, target });
        }
    }
    Some(if records.is_empty() { Response::NoRecords } else { Response::Records(records) })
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
    fn responses_are_read() {
        let query = query(SERVICE).unwrap();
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
        assert_eq!(query("a..b"), None);
        assert_eq!(query(&"x".repeat(64)), None);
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
