//! Queries against a zone, as bytes.

use super::*;
use hickory_proto::op::{Edns, Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::Record;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

fn zone(keys: &[(&str, &str)]) -> Zone {
    let mut zone = Zone::new(Origin::parse("Quorate.Internal.").unwrap(), b"/skydns/");
    for (key, value) in keys {
        let value = if value.starts_with('{') { (*value).to_owned() } else { format!(r#"{{"Addr":"{value}"}}"#) };
        zone.put(key.as_bytes(), value.as_bytes()).unwrap();
    }
    zone
}

fn query(name: &str, kind: RecordType) -> Message {
    let name = name.replace('@', "quorate.internal");
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_labels(name.split('.').map(str::as_bytes)).unwrap(), kind));
    message
}

fn send(zone: &Zone, query: &Message, transport: Transport) -> Message {
    Message::from_vec(&zone.respond(&query.to_vec().unwrap(), transport, true).unwrap().bytes).unwrap()
}

fn texts(records: &[Record]) -> Vec<String> {
    let mut texts: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
    texts.sort();
    texts.into_iter().map(|text| text.replace("quorate.internal.", "@")).collect()
}

/// Returns the answers in sorted order, or the code if that is an error.
fn query_server(zone: &Zone, name: &str, kind: RecordType) -> String {
    let response = send(zone, &query(name, kind), Transport::Udp);
    match response.metadata.response_code {
        ResponseCode::NoError => texts(&response.answers).join(", "),
        code => format!("{code:?}"),
    }
}

#[test]
fn a_service_has_the_records_of_its_instances() {
    let zone = zone(&[
        ("web/a", "10.0.0.1:80"),
        ("web/B.x", "10.0.0.1:81"),
        ("web/c", "[fd00::3]:80"),
        ("web2/a", "10.0.0.9"),
    ]);
    let services = "10 100 80 a.web.@, 10 100 80 c.web.@, 10 100 81 b-x.web.@";
    for (name, kind, expected) in [
        ("web.@", RecordType::A, "10.0.0.1"),
        ("wEB.QuoRate.internal", RecordType::AAAA, "fd00::3"),
        ("web.@", RecordType::SRV, services),
        ("_web._tcp.@", RecordType::SRV, services),
        ("b-x.web.@", RecordType::A, "10.0.0.1"),
        ("c.web.@", RecordType::A, ""),
        ("web.@", RecordType::MX, ""),
        ("web2.@", RecordType::SRV, ""),
        ("_web._tcp.@", RecordType::A, ""),
        ("_tcp.@", RecordType::SRV, ""),
        ("we.@", RecordType::A, "NXDomain"),
        ("web/a.@", RecordType::A, "NXDomain"),
        ("x.a.web.@", RecordType::A, "NXDomain"),
        ("_db._tcp.@", RecordType::SRV, "NXDomain"),
        ("web.example.com", RecordType::A, "Refused"),
        ("internal", RecordType::A, "Refused"),
        ("@", RecordType::AXFR, "Refused"),
    ] {
        assert_eq!(query_server(&zone, name, kind), expected, "{name} {kind}");
    }

    let response = send(&zone, &query("Web.@", RecordType::SRV), Transport::Udp);
    assert_eq!(texts(&response.additionals), ["10.0.0.1", "10.0.0.1", "fd00::3"]);
    assert_eq!(response.queries[0].name.to_ascii(), "Web.quorate.internal.");
    assert!(response.metadata.authoritative && !response.metadata.recursion_available);

    for name in ["c.web.@", "db.@"] {
        let response = send(&zone, &query(name, RecordType::A), Transport::Udp);
        assert_eq!(response.authorities[0].record_type(), RecordType::SOA);
    }
}

#[test]
fn a_service_cannot_write_the_name_of_another() {
    let mut zone = Zone::new(Origin::parse("quorate.internal").unwrap(), b"services/");
    zone.put(b"web/a", br#"{"Addr":"10.0.0.1:80"}"#).unwrap();
    zone.put(b"internal/quorate/web/b", br#"{"Addr":"10.6.6.6:80"}"#).unwrap();
    assert_eq!(query_server(&zone, "web.@", RecordType::A), "10.0.0.1");
}

#[test]
fn records_of_coredns_work() {
    let zone = zone(&[
        ("internal/quorate/db/x1", r#"{"host":"10.0.0.1","port":5432,"priority":20,"weight":7,"ttl":60}"#),
        ("db/x2", r#"{"host":"10.0.0.1","ttl":30}"#),
        ("db/x3", r#"{"text":"heritage=external-dns"}"#),
        ("mail", r#"{"host":"mx.example.com","mail":true,"priority":5}"#),
        ("api.v1/a", r#"{"host":"db.quorate.internal"}"#),
        ("api.v1/b", r#"{"host":"gone.quorate.internal"}"#),
        ("org/other/mx", r#"{"host":"10.9.9.9","mail":true}"#),
        ("admin.db/a", r#"{"host":"10.9.9.9"}"#),
        ("loop", r#"{"host":"loop.quorate.internal"}"#),
    ]);
    for (name, kind, expected) in [
        ("db.@", RecordType::A, "10.0.0.1"),
        ("db.@", RecordType::SRV, "20 7 5432 x1.db.@"),
        ("db.@", RecordType::TXT, "heritage=external-dns"),
        ("mail.@", RecordType::MX, "5 mx.example.com."),
        ("mail.@", RecordType::A, "mx.example.com."),
        ("api-v1.@", RecordType::A, "10.0.0.1, db.@"),
        ("api-v1.@", RecordType::TXT, "db.@, heritage=external-dns"),
        ("@", RecordType::A, "10.0.0.1"),
        ("@", RecordType::MX, ""),
        ("loop.@", RecordType::A, "ServFail"),
    ] {
        assert_eq!(query_server(&zone, name, kind), expected, "{name} {kind}");
    }
    assert_eq!(send(&zone, &query("db.@", RecordType::A), Transport::Udp).answers[0].ttl, 30);
}

#[test]
fn a_large_set_is_shuffled_and_truncated_to_the_clients_size() {
    let mut zone = zone(&[]);
    for number in 0..200 {
        zone.put(format!("web/{number}").as_bytes(), format!(r#"{{"Addr":"10.0.0.{number}:80"}}"#).as_bytes()).unwrap();
    }

    for kind in [RecordType::A, RecordType::SRV] {
        let mut asked = query("web.@", kind);
        for (payload, bytes_max) in [(None, 512), (Some(100), 512), (Some(800), 800), (Some(2_048), 2_048)] {
            asked.edns = payload.map(|payload| Edns::new().set_max_payload(payload).clone());
            let bytes = zone.respond(&asked.to_vec().unwrap(), Transport::Udp, true).unwrap().bytes;
            let response = Message::from_vec(&bytes).unwrap();
            assert!((bytes_max - 60..=bytes_max).contains(&bytes.len()), "{} of {bytes_max}", bytes.len());
            assert!(response.metadata.truncation && response.edns.is_some() == payload.is_some());
            assert_eq!(response.to_vec().unwrap().len(), bytes.len(), "bytes after the end of the message");
        }

        let response = send(&zone, &asked, Transport::Tcp);
        assert_eq!((response.answers.len(), response.metadata.truncation), (200, false));
    }

    let first = |_| send(&zone, &query("web.@", RecordType::A), Transport::Tcp).answers[0].data.to_string();
    assert!((0..20).map(first).collect::<BTreeSet<_>>().len() > 1);
}

#[test]
fn missing_room_for_addresses_does_not_truncate_a_set_of_services() {
    let mut zone = zone(&[]);
    for number in 0..10 {
        zone.put(format!("web/{number}").as_bytes(), format!(r#"{{"Addr":"[fd00::{number}]:80"}}"#).as_bytes())
            .unwrap();
    }

    let response = send(&zone, &query("web.@", RecordType::SRV), Transport::Udp);
    assert_eq!((response.answers.len(), response.additionals.len(), response.metadata.truncation), (10, 0, false));
}

#[test]
fn other_messages_get_their_code_or_no_response() {
    let zone = zone(&[("web/a", "10.0.0.1")]);
    let code = |change: &dyn Fn(&mut Message), is_current| {
        let mut message = query("web.@", RecordType::A);
        change(&mut message);
        let response = zone.respond(&message.to_vec().unwrap(), Transport::Udp, is_current)?.bytes;
        Some(u16::from(Message::from_vec(&response).unwrap().metadata.response_code))
    };

    assert_eq!(code(&|_| {}, false), Some(ResponseCode::ServFail.into()));
    assert_eq!(code(&|message| message.metadata.op_code = OpCode::Update, true), Some(ResponseCode::NotImp.into()));
    assert_eq!(code(&|message| message.queries.clear(), true), Some(ResponseCode::FormErr.into()));
    let newer = |message: &mut Message| message.edns = Some(Edns::new().set_version(1).clone());
    assert_eq!(code(&newer, true), Some(ResponseCode::BADVERS.into()));
    assert_eq!(code(&|message| *message = message.clone().into_response(), true), None);
}

#[test]
fn a_negative_response_is_a_denial_if_a_newer_zone_could_give_the_client_what_it_needs() {
    let zone = zone(&[("web/a", "10.0.0.1"), ("db/a", "gone.quorate.internal:5432")]);
    for (name, kind, expected) in [
        ("api.@", RecordType::A, true),
        ("_canary.web.@", RecordType::A, true),
        ("db.@", RecordType::A, true),
        ("web.@", RecordType::SRV, true),
        ("_web._tcp.@", RecordType::SRV, true),
        ("web.@", RecordType::TXT, true),
        ("web.@", RecordType::A, false),
        ("web.@", RecordType::AAAA, false),
        ("web.@", RecordType::HTTPS, false),
        ("web.@", RecordType::NS, false),
        ("_tcp.@", RecordType::A, false),
        ("example.com", RecordType::A, false),
    ] {
        let response = zone.respond(&query(name, kind).to_vec().unwrap(), Transport::Udp, true).unwrap();
        assert_eq!(response.is_denial, expected, "{kind} of {name}");
    }
}

#[test]
fn damaged_queries_get_whole_responses() {
    let zone = zone(&[("web/a", "10.0.0.1:80")]);
    let mut asked = query("_web._tcp.@", RecordType::SRV);
    asked.edns = Some(Edns::new());
    asked.metadata.id = 7;
    let whole = asked.to_vec().unwrap();

    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..20_000 {
        let mut bytes = whole.clone();
        for _ in 0..random.random_range(1..4) {
            bytes[random.random_range(0..whole.len())] = random.random();
        }
        bytes.truncate(random.random_range(0..2 * whole.len()));

        if let Some(Response { bytes: response, .. }) = zone.respond(&bytes, Transport::Udp, true) {
            assert!(response[..2] == bytes[..2] && Message::from_vec(&response).is_ok(), "{bytes:?}");
        }
    }
}

#[test]
fn the_zone_follows_a_plain_list_of_keys() {
    let mut random = StdRng::seed_from_u64(1);
    let mut zone = zone(&[]);
    let mut model = HashMap::new();
    for _ in 0..2_000 {
        let key = format!("{}/{}", ["a", "A", "b"][random.random_range(0..3)], random.random_range(0..3));
        let address = format!("10.0.0.{}", random.random_range(0..4));
        match random.random_range(0..4) {
            0 => zone.delete(key.as_bytes()),
            1 => assert!(zone.put(key.as_bytes(), b"other").is_err()),
            _ => {
                zone.put(key.as_bytes(), format!(r#"{{"Addr":"{address}:80"}}"#).as_bytes()).unwrap();
                model.insert(key.clone(), address);
                continue;
            }
        }
        model.remove(&key);

        let of_a: BTreeSet<&str> =
            model.iter().filter(|(key, _)| !key.starts_with('b')).map(|(_, at)| &at[..]).collect();
        let expected = if of_a.is_empty() { "NXDomain".to_owned() } else { Vec::from_iter(of_a).join(", ") };
        assert_eq!(query_server(&zone, "a.@", RecordType::A), expected);
    }

    model.keys().for_each(|key| zone.delete(key.as_bytes()));
    assert_eq!((zone.keys(), zone.names.len(), zone.bytes), (0, 0, 0));
}

#[test]
fn keys_that_make_no_name_or_find_no_room_are_skipped() {
    let mut zone = zone(&[]);
    let value = br#"{"Addr":"10.0.0.1:80"}"#;
    for key in ["", "web//", "/web", "web//a", &"x/".repeat(1_000), &format!("{}a", "abcdefg/".repeat(40))] {
        assert_eq!(zone.put(key.as_bytes(), value), Err(Skipped::Name), "{key}");
    }

    zone.put(b"web/a", value).unwrap();
    zone.bytes_max = zone.bytes;
    assert_eq!(zone.put(b"web/b", value), Err(Skipped::Full));
    assert_eq!(zone.put(b"web/a", value), Ok(()));
    assert_eq!(query_server(&zone, "a.web.@", RecordType::A), "10.0.0.1");
    assert_eq!(query_server(&zone, "b.web.@", RecordType::A), "ServFail");
}

#[test]
fn a_response_over_tcp_is_never_marked_as_truncated() {
    let mut zone = zone(&[]);
    for number in 0..1_000 {
        zone.put(format!("web/{number:060}").as_bytes(), br#"{"Addr":"10.0.0.1:80"}"#).unwrap();
    }

    let response = send(&zone, &query("web.@", RecordType::SRV), Transport::Tcp);
    assert!((500..1_000).contains(&response.answers.len()) && !response.metadata.truncation);
}

#[test]
fn a_client_with_a_large_buffer_gets_all_instances_over_udp() {
    let mut zone = zone(&[]);
    for (instances, payload, is_whole) in [(100, 8_192, true), (250, 16_384, true), (600, u16::MAX, false)] {
        for number in 0..instances {
            zone.put(format!("web/host-{number}").as_bytes(), br#"{"Addr":"10.0.0.1:80"}"#).unwrap();
        }

        let mut asked = query("_web._tcp.@", RecordType::SRV);
        asked.edns = Some(Edns::new().set_max_payload(payload).clone());
        let response = send(&zone, &asked, Transport::Udp);
        assert_eq!((response.answers.len() == instances, response.metadata.truncation), (is_whole, !is_whole));
    }
}

#[test]
fn keys_describe_the_zone_itself_as_for_coredns() {
    for (prefix, start) in [("/skydns/", "internal/quorate/"), ("/skydns/internal/quorate/", "")] {
        let mut zone = Zone::new(Origin::parse("quorate.internal").unwrap(), prefix.as_bytes());
        for (key, host, name, kind, expected) in [
            ("", "10.0.0.9", "@", RecordType::A, "10.0.0.9"),
            ("db/", "10.0.0.2", "db.@", RecordType::A, "10.0.0.2"),
            ("db/x/", "10.0.0.3", "@", RecordType::A, "10.0.0.2, 10.0.0.3, 10.0.0.9"),
            ("dns/apex/x", "10.0.0.1", "@", RecordType::A, "10.0.0.1"),
            ("dns/ns/x", "10.0.0.53", "@", RecordType::NS, "x.ns.dns.@"),
            ("dns/ns/y", "fd00::53", "ns.dns.@", RecordType::NS, ""),
        ] {
            zone.put(format!("{start}{key}").as_bytes(), format!(r#"{{"host":"{host}"}}"#).as_bytes()).unwrap();
            assert_eq!(query_server(&zone, name, kind), expected, "{prefix} {key}");
        }

        let response = send(&zone, &query("@", RecordType::NS), Transport::Udp);
        assert_eq!(texts(&response.additionals), ["10.0.0.53", "fd00::53"]);
    }
}

#[test]
fn answers_bring_the_addresses_of_host_names() {
    let mut zone =
        zone(&[("db/a", "db1.test:1"), ("db/b", "gone.test:1"), ("mix/a", "db1.test:1"), ("mix/b", "10.0.0.2:1")]);
    let host = zone.hosts.all().into_iter().find(|host| host.text() == "db1.test").unwrap();
    zone.hosts.set(&host, Some(&["10.0.0.1".parse().unwrap()]));
    assert_eq!(query_server(&zone, "mix.@", RecordType::A), "10.0.0.1, 10.0.0.2");

    zone.delete(b"mix/a");
    zone.put(b"db/a", br#"{"Addr":"db1.test:2"}"#).unwrap();
    assert_eq!(query_server(&zone, "db.@", RecordType::A), "10.0.0.1, db1.test.");
    assert_eq!(texts(&send(&zone, &query("db.@", RecordType::SRV), Transport::Udp).additionals), ["10.0.0.1"]);

    zone.delete(b"db/a");
    zone.delete(b"db/b");
    assert!(zone.hosts.all().is_empty() && zone.hosts.take_new().is_none());
}

#[test]
fn a_member_that_starts_leaves_host_names_to_the_others_until_it_has_tried_them() {
    let mut zone = zone(&[("db/a", "db1.test:1"), ("web/a", "10.0.0.2:1")]);
    zone.hosts.inherit(&Default::default());
    assert_eq!(["db.@", "web.@"].map(|name| query_server(&zone, name, RecordType::A)), ["ServFail", "10.0.0.2"]);

    let host = zone.hosts.take_new().unwrap();
    zone.hosts.set(&host, None);
    assert_eq!(query_server(&zone, "db.@", RecordType::A), "db1.test.");
}

#[test]
fn a_tag_has_a_name() {
    let mut zone = zone(&[
        ("web/a", r#"{"Addr":"10.0.0.1:80","Tags":["v1.2","V1-2","b"]}"#),
        ("web/b", r#"{"Addr":"10.0.0.2:80","Tags":"of another program"}"#),
    ]);
    assert_eq!(query_server(&zone, "_v1-2.web.@", RecordType::SRV), "10 100 80 a.web.@");
    assert_eq!(query_server(&zone, "b.web.@", RecordType::A), "10.0.0.2");

    zone.delete(b"web/a");
    assert_eq!(query_server(&zone, "_v1-2.web.@", RecordType::A), "NXDomain");
}

#[test]
fn bind_gets_no_more_records_than_it_accepts() {
    use hickory_proto::rr::rdata::opt::EdnsOption;

    let instances: Vec<_> = (0..101).map(|number| (format!("web/{number}"), format!("10.0.0.{number}:80"))).collect();
    let zone = zone(&instances.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect::<Vec<_>>());
    for kind in [RecordType::A, RecordType::SRV] {
        for (wants_dnssec, has_cookie, count) in [(true, true, 100), (true, false, 101), (false, true, 101)] {
            let mut asked = query("web.@", kind);
            let edns = asked.edns.insert(Edns::new()).set_dnssec_ok(wants_dnssec);
            if has_cookie {
                edns.options_mut().insert(EdnsOption::Unknown(10, vec![7; 8]));
            }
            let response = send(&zone, &asked, Transport::Tcp);
            assert_eq!((response.answers.len(), response.metadata.truncation), (count, false));
        }
    }
}

#[test]
fn a_zone_names_no_name_server_that_nobody_has_set() {
    assert_eq!(query_server(&zone(&[("web/a", "10.0.0.1:80")]), "@", RecordType::NS), "");
}
