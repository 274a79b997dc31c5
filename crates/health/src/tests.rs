use super::*;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{Limit, LimitStatus, limit};

/// Returns a cluster of the members m1, m2 and so on. Those that answer know the `leader`.
fn cluster(states: &[State], leader: u64) -> Cluster {
    let entry =
        |id| pb::Member { id, name: format!("m{id}"), client_urls: vec!["url".to_owned()], ..Default::default() };
    let member = |(id, state): (u64, &State)| {
        let report = (*state != State::Unreachable).then(|| Report { leader, ..Report::default() });
        Member::listed(&entry(id), state.clone(), report)
    };
    Cluster {
        members: (1..).zip(states).map(member).collect(),
        listed: (1..=3).map(entry).collect(),
        ..Cluster::default()
    }
}

#[test]
fn the_summary_and_its_tone_follow_the_verdict() {
    use State::*;
    for (states, leader, verdict, summary, tone) in [
        ([Serving, Serving, Serving], 1, Verdict::Healthy, "healthy", Tone::Good),
        ([Serving, Serving, Unreachable], 1, Verdict::Degraded, "1 of 3 unreachable", Tone::Warn),
        ([Serving, Serving, NotStarted], 1, Verdict::Degraded, "1 of 3 unreachable", Tone::Warn),
        ([Serving, NoWrite, NoRead], 1, Verdict::Degraded, "2 of 3 cannot write", Tone::Warn),
        ([NoWrite, NoWrite, NoWrite], 1, Verdict::Unhealthy, "3 of 3 cannot write", Tone::Bad),
        ([Alarm, Alarm, Unreachable], 1, Verdict::Unhealthy, "alarm", Tone::Bad),
        ([NoRead, Unreachable, Unreachable], 0, Verdict::Unhealthy, "no leader", Tone::Bad),
        ([NoRead, NoRead, NoRead], 1, Verdict::Unhealthy, "no quorum", Tone::Bad),
        ([Unreachable, Unreachable, Unreachable], 0, Verdict::Unhealthy, "no connection", Tone::Bad),
    ] {
        let found = assess(&cluster(&states, leader));
        assert_eq!((found.verdict, found.summary.as_str(), found.tone), (verdict, summary, tone), "{states:?}");
    }
}

#[test]
fn the_metrics_show_a_lagging_replica_and_a_member_that_was_not_checked() {
    let mut cluster = cluster(&[State::Serving], 2);
    let page = "quorate_replica_lag_seconds 90.5\netcd_network_active_peers{Local=\"1\",Remote=\"2\"} 1\n\
        etcd_network_active_peers{Local=\"1\",Remote=\"3\"} 0\n";
    cluster.members[0].role = Role::Replica;
    cluster.members[0].report = Some(Report { figures: Figures::read(page), ..Report::default() });

    let texts: Vec<String> = assess(&cluster).all_findings().map(Finding::sentences).collect();
    let lag = "Replica m1 lags by 1m30s. Its serializable reads and watches are stale.";
    assert_eq!(texts, [lag, "Member m1 has no connection to member m3."]);
    assert_eq!(member_state(&cluster, &cluster.members[0]), ("replica", Tone::Warn));
}

#[test]
fn a_quota_of_a_prefix_is_full_when_it_refuses_writes() {
    for (used, hits, dry_run, expected) in [
        (1_000, 0, false, Some("is full:")),
        (600, 1, false, Some("is full for some writes")),
        (900, 0, false, Some("is nearly full")),
        (600, 0, false, None),
        (100, 1, false, None),
        (1_000, 1, true, None),
    ] {
        let limit = Limit { kind: limit::Kind::Bytes as i32, amount: 1_000, dry_run, ..Limit::default() };
        let limits = vec![LimitStatus { limit: Some(limit), used, hits }];
        let findings = assess(&Cluster { limits, ..cluster(&[State::Serving], 1) }).findings;
        assert_eq!(findings.len(), usize::from(expected.is_some()), "{findings:?}");
        assert!(expected.is_none_or(|text| findings[0].text.contains(text)), "{findings:?}");
    }
}

#[test]
fn a_full_dns_zone_is_a_warning() {
    for (page, warnings) in [("quorate_dns_zone_full 0\n", 0), ("quorate_dns_zone_full 1\n", 1)] {
        let mut cluster = cluster(&[State::Serving, State::Serving, State::Serving], 1);
        cluster.members[0].report = Some(Report { leader: 1, figures: Figures::read(page), ..Report::default() });
        let found = assess(&cluster);
        assert_eq!(found.all_findings().filter(|finding| finding.text.contains("DNS zone is full")).count(), warnings);
    }
}

#[test]
fn what_a_client_finds_corrects_the_check_at_the_peer_port() {
    for (state, sighting, summary) in [
        (State::Serving, Sighting::Unreachable, "1 of 3 unreachable"),
        (State::Unreachable, Sighting::Led, "healthy"),
        (State::Unreachable, Sighting::Leaderless, "1 of 3 cannot write"),
        (State::NoWrite, Sighting::Led, "1 of 3 cannot write"),
    ] {
        let mut cluster = cluster(&[State::Serving, State::Serving, state], 1);
        cluster.members[2].add_sighting(sighting);
        assert_eq!(assess(&cluster).summary, summary, "{sighting:?}");
    }
}
