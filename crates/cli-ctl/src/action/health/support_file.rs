//! `health --report`: the file for a support request, which is one JSON document.
//!
//! Invariant: the file holds no key, no value and no secret. It takes only the fields that are named here, from calls that read
//! no keys, and each text passes through [`shareable`]. No call needs a quorum, and each is authorized as usual.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::sync::Arc;

use futures::future::join_all;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::EndpointHealth;
use quorate_go_compat::flags::Values;
use quorate_go_compat::secrets::{HIDDEN, shareable};
use quorate_go_compat::{io_text, time_text, word};
use quorate_health::{Assessment, Finding};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::notable_call::Kind;
use quorate_proto::quoratepb::{ActivityRequest, ActivityResponse, NotableCall, StatusQuery};
use serde_json::{Value, json};

use super::observe::{SETTINGS_PAGE, now_s};
use crate::action::endpoint::Probe;
use crate::client::Client;
use crate::settings::Settings;

/// The JSON pages of a member, by their fields in the file.
const PAGES: [(&str, &str); 3] =
    [("settings", "/quorate/settings/given"), ("common_settings", SETTINGS_PAGE), ("history", "/dashboard/history")];

/// A file that is open, and still unchanged.
pub(super) struct SupportFile {
    path: String,
    file: File,
    /// Says what could not be got, and why.
    missing: Vec<String>,
}

/// One member's part of the file.
struct Part {
    fields: Value,
    missing: Vec<String>,
}

impl SupportFile {
    /// Opens the file of `--report`, so that a wrong path fails before the members are asked.
    pub(super) fn create(flags: &Values) -> Result<Option<Self>, Failure> {
        let Some(path) = flags.given("report") else { return Ok(None) };
        if path.is_empty() || flags.is_set("watch") {
            return Err(Failure::arguments("--report needs the name of a file, and does not work with --watch"));
        }

        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(word::os_string(path));
        let file = file.map_err(|error| cannot_write(path, &error))?;
        Ok(Some(Self { path: path.to_owned(), file, missing: Vec::new() }))
    }

    pub(super) fn note_missing(&mut self, what: &str, reason: &str) {
        self.missing.push(format!("{what}: {reason}"));
    }

    /// Asks the members that were probed, writes the file, and says what it lacks.
    pub(super) async fn write(
        mut self,
        settings: &Arc<Settings>,
        probes: &[Probe],
        healths: &[EndpointHealth],
        assessment: &Assessment,
    ) -> Result<(), Failure> {
        let reached = probes.iter().filter(|probe| probe.was_reached).map(|probe| &probe.endpoint);
        for probe in probes.iter().filter(|probe| !probe.was_reached) {
            self.note_missing(&format!("everything of {}", probe.endpoint), &probe.health().error.unwrap_or_default());
        }

        // A given endpoint may be the only way to a member, such as a tunnel.
        let given = settings.endpoints.iter().filter(|given| probes.iter().all(|probe| probe.endpoint != **given));
        let given = given.filter(|_| probes.iter().any(|probe| !probe.was_reached));
        let (mut members, mut seen) = (Vec::new(), BTreeSet::new());
        for part in join_all(reached.chain(given).map(|endpoint| ask(settings, endpoint))).await {
            if part.fields["status"]["member_id"].as_str().is_none_or(|id| seen.insert(id.to_owned())) {
                self.missing.extend(part.missing);
                members.push(part.fields);
            }
        }

        let endpoint = |EndpointHealth { endpoint, took, error }: &EndpointHealth| {
            let seconds = took.as_secs_f64();
            json!({ "endpoint": endpoint, "seconds": seconds, "error": error })
        };
        let mut document = json!({
            "written": time(now_s()),
            "written_by": quorate_net::version::QUORATE,
            "health": {
                "verdict": assessment.verdict.word(),
                "summary": assessment.summary,
                "findings": assessment.all_findings().map(Finding::lines).collect::<Value>(),
                "endpoints": healths.iter().map(endpoint).collect::<Value>(),
            },
            "missing": self.missing,
            "members": members,
        });
        hide_secrets(&mut document);

        let written = self.replace(&format!("{document:#}\n"), !seen.is_empty());
        for missing in &self.missing {
            eprintln!("The report lacks {}", shareable(missing));
        }
        written.map_err(|error| cannot_write(&self.path, &error))?;
        eprintln!("The report is in {}", self.path);
        Ok(())
    }

    fn replace(&mut self, text: &str, has_answers: bool) -> std::io::Result<()> {
        let earlier = self.file.metadata()?;
        if earlier.is_file() {
            if earlier.len() > 0 && !has_answers {
                return Err(std::io::Error::other("no member gave its status, so the existing file is kept"));
            }
            // Some file systems have no modes, and the report holds no secret.
            let _ = self.file.set_permissions(Permissions::from_mode(0o600));
            self.file.set_len(0)?;
        }
        self.file.write_all(text.as_bytes())
    }
}

fn cannot_write(path: &str, error: &std::io::Error) -> Failure {
    Failure::failed(format!("cannot write the report to {path}: {}", io_text::reason(error)))
}

impl Part {
    fn add(&mut self, field: &str, outcome: Result<Value, impl ToString>) {
        match outcome {
            Ok(value) => self.fields[field] = value,
            Err(reason) => {
                let endpoint = self.fields["endpoint"].as_str().unwrap_or_default();
                self.missing.push(format!("the {field} of {endpoint}: {}", reason.to_string()));
            }
        }
    }
}

async fn ask(settings: &Arc<Settings>, endpoint: &str) -> Part {
    let mut part = Part { fields: json!({ "endpoint": endpoint }), missing: Vec::new() };
    let mut client = match Client::of_endpoints(settings, vec![endpoint.to_owned()]).await {
        Ok(client) => client,
        Err(failure) => {
            part.missing.push(format!("everything of {endpoint}: {}", failure.message));
            return part;
        }
    };

    // A member that hangs costs one timeout. The calls come first, because they renew the token if that is needed.
    let deadline = client.command_deadline();
    part.add("status", client.call(pb::StatusRequest {}, deadline).await.map(status));
    let about = client.call(StatusQuery { release: true, ..StatusQuery::default() }, deadline).await;
    part.add("release", about.map(|about| if about.release.is_empty() { "etcd".into() } else { about.release.into() }));
    let request = ActivityRequest { notable: true, events: true, slow_disk: true, ..ActivityRequest::default() };
    part.add("activity", client.call(request, deadline).await.map(|reply| activity(&reply)));

    for (field, path) in PAGES {
        let page = client.page(endpoint, path, deadline).await;
        part.add(
            field,
            page.and_then(|page| serde_json::from_str(&page).map_err(|_| "the page is not JSON".to_owned())),
        );
    }
    let metrics = client.page(endpoint, "/metrics", deadline).await;
    part.add("metrics", metrics.map(|page| page.lines().filter(|line| !line.starts_with('#')).collect()));

    // A learner refuses this call until the deadline.
    let list = client.call(pb::MemberListRequest { linearizable: false }, deadline).await;
    part.add("member_list", list.map(|list| list.members.iter().map(member).collect()));
    part
}

fn time(unix_s: i64) -> String {
    time_text(unix_s.saturating_mul(1_000_000_000))
}

fn status(status: pb::StatusResponse) -> Value {
    let header = status.header.unwrap_or_default();
    json!({
        "member_id": format!("{:x}", header.member_id), "cluster_id": format!("{:x}", header.cluster_id),
        "leader": format!("{:x}", status.leader), "revision": header.revision, "version": status.version,
        "raft_term": status.raft_term, "raft_index": status.raft_index, "raft_applied_index": status.raft_applied_index,
        "db_size": status.db_size, "db_size_in_use": status.db_size_in_use, "db_size_quota": status.db_size_quota,
        "errors": status.errors,
    })
}

fn member(member: &pb::Member) -> Value {
    json!({
        "id": format!("{:x}", member.id), "name": member.name, "peer_urls": member.peer_urls,
        "client_urls": member.client_urls, "is_learner": member.is_learner, "is_replica": member.is_replica,
    })
}

fn activity(reply: &ActivityResponse) -> Value {
    let events = reply.events.iter().map(|event| json!({ "time": time(event.unix_s), "text": event.text }));
    let slow_disk = reply.slow_disk.iter().map(|period| {
        json!({
            "from": time(period.from_unix_s), "until": time(period.until_unix_s), "writes": period.writes,
            "longest_seconds": period.longest_microseconds as f64 / 1e6,
        })
    });
    json!({
        "slow_calls": reply.notable.iter().map(notable_call).collect::<Value>(),
        "slow_disk": slow_disk.collect::<Value>(),
        "events": events.collect::<Value>(),
    })
}

/// Leaves out the key, whose name may be a secret.
fn notable_call(call: &NotableCall) -> Value {
    // An error may quote the request. Those of the v2 API and of the JSON parser do so without quotation marks.
    let is_own_text = ["etcdserver: ", "quorate: "].iter().any(|start| call.cause.starts_with(start));
    let cause = if call.kind() != Kind::Refused || is_own_text { call.cause.split('"').next() } else { None };
    json!({
        "kind": call.kind().as_str_name().to_lowercase(), "time": time(call.unix_s), "method": call.method,
        "address": call.address, "user": call.user, "seconds": call.microseconds as f64 / 1e6, "bytes_in": call.bytes_in,
        "bytes_out": call.bytes_out, "count": call.count, "cause": cause.unwrap_or(HIDDEN),
    })
}

fn hide_secrets(value: &mut Value) {
    match value {
        Value::String(text) => *text = shareable(text),
        Value::Array(items) => items.iter_mut().for_each(hide_secrets),
        Value::Object(fields) => fields.values_mut().for_each(hide_secrets),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
