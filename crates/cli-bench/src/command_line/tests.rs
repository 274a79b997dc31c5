//! Checks of the options: what is taken and what is refused.

use super::*;
use crate::arguments::{Consistency, Extent, Kubernetes, Preparation, RangeContent, V2Call, parse_duration};
use crate::compare::{Pair, Side};
use crate::schedule::{Limit, Pace};
use quorate_net::client::tls::Verification;
use std::time::Duration;

fn request(line: &str) -> Result<Request, String> {
    request_with(line, &[])
}

fn request_with(line: &str, variables: &[(&str, &str)]) -> Result<Request, String> {
    let arguments: Vec<String> = line.split_ascii_whitespace().map(str::to_owned).collect();
    let variable =
        |name: &str| variables.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned());
    parse(&arguments, variable).map_err(|error| error.to_string())
}

fn load(line: &str) -> (Workload, Load, Vec<String>) {
    match request(line).unwrap().action {
        Action::Measure { workload, load, endpoints } => (workload, load, endpoints),
        Action::Compare(_) | Action::Bulk(_) => panic!("{line} is a single run"),
    }
}

fn plan(line: &str) -> Plan {
    match request(line).unwrap().action {
        Action::Compare(plan) => plan,
        Action::Measure { .. } | Action::Bulk(_) => panic!("{line} is a comparison"),
    }
}

#[track_caller]
fn check_refused(line: &str, reason: &str) {
    let error = request(line).expect_err(line);
    assert!(error.contains(reason), "{line}: {error}");
}

#[test]
fn the_command_line_is_well_formed() {
    CommandLine::command().debug_assert();
}

#[test]
fn defaults() {
    let (workload, load, endpoints) = load("put --threads 1");
    assert_eq!(workload, Workload::Put);
    assert_eq!(endpoints, ["http://127.0.0.1:2379"]);
    assert_eq!((load.clients, load.connections, load.limit, load.pace), (64, 8, Limit::Calls(10_000), Pace::Unpaced));
    assert_eq!((load.preparation, load.threads), (Preparation::None, 1));
    assert_eq!(
        (load.payload_spec.key_size, load.payload_spec.value_size, load.payload_spec.key_space),
        (16, 256, 10_000)
    );
}

#[test]
fn variables_stand_for_flags_that_are_not_given() {
    let variables = [("ETCDCTL_ENDPOINTS", "a:1,b:2"), ("ETCDCTL_USER", "eve:secret"), ("ETCDCTL_CACERT", "")];
    let measured = |line| match request_with(line, &variables).unwrap().action {
        Action::Measure { load, endpoints, .. } => (endpoints.join(" "), load.access.user.unwrap().0),
        Action::Compare(_) | Action::Bulk(_) => panic!("{line} is a single run"),
    };
    assert_eq!(measured("put"), ("http://a:1 http://b:2".to_owned(), "eve".to_owned()));
    assert_eq!(measured("put --endpoints=c:3 --user bob:x"), ("http://c:3".to_owned(), "bob".to_owned()));
    let compared = request_with("compare --a a:1 --b b:2 put", &variables).unwrap().action;
    assert!(matches!(compared, Action::Compare(plan) if plan.load.access.user.is_none()));
    let insecure = request_with("put", &[("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true")]).unwrap().action;
    assert!(
        matches!(insecure, Action::Measure { load, .. } if load.access.files.verification == Verification::Skipped)
    );
}

#[test]
fn connections_follow_from_those_who_use_them() {
    assert_eq!(load("put --clients 3").1.connections, 3);
    assert_eq!(load("put --clients 300").1.connections, 8);
    assert_eq!(load("watch --watchers 5").1.connections, 5);
    assert_eq!((load("watch-latency").1.clients, load("watch-latency").1.connections), (1, 1));
    check_refused("put --clients 3 --connections 4", "only 3 clients");
    check_refused("watch --watchers 3 --clients 9 --connections 4", "only 3 watchers");
}

#[test]
fn each_work_has_its_options() {
    let range = |consistency, extent, content| Workload::Range { consistency, extent, content };
    assert_eq!(load("range").0, range(Consistency::Linearizable, Extent::Key, RangeContent::Pairs));
    assert_eq!(
        load("range --consistency s --prefix --limit 500 --count-only").0,
        range(Consistency::Serializable, Extent::Prefix { limit: 500 }, RangeContent::Count)
    );
    assert_eq!(load("lease --ttl 5").0, Workload::Lease { ttl_s: 5 });
    assert_eq!(
        load("mixed --reads 9 --writes 2").0,
        Workload::Mixed { reads: 9, writes: 2, consistency: Consistency::Linearizable }
    );
    assert_eq!((load("v2-set").0, load("v2-get").0), (Workload::V2(V2Call::Set), Workload::V2(V2Call::Get)));
    assert_eq!(load("v2-get --clients 300").1.connections, 300);
    check_refused("v2-get --clients 300 --connections 8", "a connection of its own");
    check_refused("v2-get --clients 10001", "at most 10000");
    check_refused("range --limit 5", "--prefix");
    check_refused("range --consistency x", "[possible values: l, s]");
    check_refused("mixed --reads 0 --writes 0", "must not both be 0");
}

#[test]
fn the_end_and_the_pace() {
    assert_eq!(load("put --total 5").1.limit, Limit::Calls(5));
    assert_eq!(load("put --duration 1.5s").1.limit, Limit::Time(Duration::from_millis(1500)));
    assert_eq!(load("put --rate 0.5").1.pace, Pace::PerSecond(0.5));
    check_refused("put --total 5 --duration 1s", "cannot be used with");
    check_refused("put --total 0", "0 is not in");
    check_refused("put --duration 5", "write a number and a unit");
    check_refused("put --duration 0s", "must be from 1ms");
    for rate in ["-1", "nan", "inf", "1e-9", "1e9"] {
        check_refused(&format!("put --rate={rate}"), "must be 0 or from 0.001");
    }
}

#[test]
fn durations() {
    for (text, ms) in [("5ms", 5), ("2s", 2_000), ("1.5m", 90_000), ("1m30s", 90_000), ("1h", 3_600_000)] {
        assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    for text in ["", "s", "5", "5d", "-5s", "1.2.3s", "99999999999h", "0.1ms"] {
        assert!(parse_duration(text).is_err(), "{text}");
    }
}

#[test]
fn keys_must_hold_their_number_and_values_their_stamp() {
    assert_eq!(load("put --key-size 8 --key-space 100").1.payload_spec.key_size, 8);
    check_refused("put --key-size 8 --key-space 101", "too small for the prefix");
    check_refused("put --key-prefix=", "must not be empty");
    check_refused("watch --value-size 15", "at least 16");
    check_refused("watch-latency --value-size 8", "at least 16");
    check_refused("watch-latency --clients 11 --key-space 10", "need as many keys");
    assert_eq!(load("put --value-size 0").1.payload_spec.value_size, 0);
}

#[test]
fn endpoints_are_addresses_without_tls() {
    let (.., endpoints) = load("put --endpoints a:1,http://b:2/,[::1]:3");
    assert_eq!(endpoints, ["http://a:1", "http://b:2", "http://[::1]:3"]);
    check_refused("put --endpoints ftp://a:1", "is no endpoint");
    check_refused("put --cert c.pem", "--key");
    check_refused("put --user root", "NAME:PASSWORD");
    for endpoint in ["a", ":2379", "a:b", "a:70000", "http://a:1/x"] {
        check_refused(&format!("put --endpoints {endpoint}"), "is no endpoint");
    }
}

#[test]
fn two_running_servers() {
    let plan = plan("compare --a x:1,x:2 --b y:1 --name-b other --rounds 5 range --total 7");
    let (a, b) = (vec!["http://x:1".into(), "http://x:2".into()], vec!["http://y:1".into()]);
    assert_eq!(plan.sides, Pair { a: Side::Running(a), b: Side::Running(b) });
    assert_eq!((plan.rounds, plan.load.limit, &*plan.names.b), (5, Limit::Calls(7), "other"));
    assert_eq!(plan.load.preparation, Preparation::None, "nobody asked to write to servers in use");
    check_refused("compare --a x:1 --b y:1 --members 3 put", "go with --binary-a");
    check_refused("compare --a x:1 --b y:1 put --endpoints z:1", "not from --endpoints");
}

#[test]
fn two_programs() {
    let this = std::env::current_exe().unwrap();
    let programs = format!("--binary-a {0} --binary-b {0}", this.display());
    let plan_of = |options: &str| plan(&format!("compare {programs} {options}"));
    let plan = plan_of("--members 3 --server-argument --quota-backend-bytes=5 range");
    assert_eq!(plan.sides.a, plan.sides.b);
    let Side::Started(spec) = plan.sides.a else { panic!("programs are started") };
    assert_eq!((spec.members, spec.start.keep), (3, false));
    assert_eq!(spec.start.server_arguments, ["--quota-backend-bytes=5"]);
    assert_eq!(plan.load.preparation, Preparation::Fill, "a fresh server has nothing to read");
    assert_eq!(plan_of("put").load.preparation, Preparation::None);
    check_refused(&format!("compare {programs} --members 2 put"), "1 or 3 members");
    check_refused("compare --binary-a /nowhere --binary-b /nowhere put", "/nowhere is not a file");
}

#[test]
fn sides_come_in_pairs() {
    for sides in ["", "--a x:1", "--binary-a /x", "--a x:1 --binary-b /x", "--a x:1 --b x:1 --binary-a /x"] {
        check_refused(&format!("compare {sides} put"), "give either");
    }
    check_refused("compare --a x:1 --b y:1", "WORK");
}

#[test]
fn formats_work_before_and_after_the_work() {
    assert_eq!(request("-w json put").unwrap().format, Format::Json);
    assert_eq!(request("put -w json").unwrap().format, Format::Json);
    assert_eq!(request("compare --a x:1 --b y:1 put -w markdown").unwrap().format, Format::Markdown);
    assert_eq!(request("compare --a x:1 --b y:1 -w markdown put").unwrap().format, Format::Markdown);
    assert!(!request("put --no-progress").unwrap().progress_wanted);
    check_refused("put -w markdown", "is for compare");
}

#[test]
fn the_help_shows_examples_that_parse() {
    let help = request("--help").expect_err("help ends the parse");
    let mut examples = 0;
    for line in help.lines().filter_map(|line| line.trim().strip_prefix("quorate bench ")) {
        examples += 1;
        match request(line) {
            Ok(_) => (),
            // The programs of the example do not exist here; its options were understood.
            Err(error) => assert!(error.contains("is not a file"), "{line}: {error}"),
        }
    }
    assert!(examples >= 6, "{help}");
}

#[test]
fn exit_codes_of_usage() {
    let code = |line: &str| parse(&[line.to_owned()], |_| None).expect_err(line).exit_code();
    assert_eq!((code("--help"), code("nonsense"), code("--nonsense")), (0, 2, 2));
}

#[test]
fn the_nodes_decide_the_kubernetes_load() {
    let (workload, load, _) = load("kubernetes --nodes 3000 --duration 30s");
    assert_eq!(workload, Workload::Kubernetes(Kubernetes { nodes: 3000, compaction: None }));
    assert_eq!((load.limit, load.pace), (Limit::Time(Duration::from_secs(30)), Pace::PerSecond(490.0)));
    assert_eq!((load.payload_spec.key_prefix.as_str(), load.payload_spec.key_space), ("bench/", 36_000));

    check_refused("kubernetes --nodes 0", "--nodes");
    check_refused("kubernetes --rate 5", "--rate");
    check_refused("kubernetes --key-prefix=", "must not be empty");
    check_refused("compare --a a:1 --b b:2 kubernetes --endpoints c:3", "not from --endpoints");
}

#[test]
fn kubernetes_compacts_a_running_cluster_only_on_request() {
    let workload = |period_s: Option<u64>| {
        Workload::Kubernetes(Kubernetes { nodes: 1000, compaction: period_s.map(Duration::from_secs) })
    };
    assert_eq!(load("kubernetes --endpoints a:1").0, workload(None));
    assert_eq!(load("kubernetes --compact --endpoints a:1").0, workload(Some(10)));
    assert_eq!(load("kubernetes --compact 5m").0, workload(Some(300)));
    assert_eq!(plan("compare --a a:1 --b b:2 kubernetes").workload, workload(None));
    assert_eq!(plan("compare --a a:1 --b b:2 kubernetes --compact").workload, workload(Some(10)));

    // Any file passes for a program until it is started.
    let started = "compare --binary-a Cargo.toml --binary-b Cargo.toml kubernetes";
    assert_eq!(plan(started).workload, workload(Some(10)));
    assert_eq!(plan(&format!("{started} --compact=30s")).workload, workload(Some(30)));
}
