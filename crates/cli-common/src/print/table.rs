//! The `table` output format, for members and endpoints.
//!
//! etcdctl draws no table for other replies. Every row has as many cells as the heading.

use quorate_proto::etcdserverpb as pb;

use super::{EndpointHealth, Printable};
use crate::release::Release;
use quorate_go_compat::{duration_text, size_text};

/// A column: its title, and how its cell is made of an item.
type Column<Item> = (&'static str, fn(&Item) -> String);

const MEMBER: &[Column<pb::Member>] = &[
    ("ID", |member| format!("{:x}", member.id)),
    ("STATUS", |member| if member.name.is_empty() { "unstarted" } else { "started" }.to_owned()),
    ("NAME", |member| member.name.clone()),
    ("PEER ADDRS", |member| member.peer_urls.join(",")),
    ("CLIENT ADDRS", |member| member.client_urls.join(",")),
    ("IS LEARNER", |member| member.is_learner.to_string()),
];

const HEALTH: &[Column<EndpointHealth>] = &[
    ("ENDPOINT", |health| health.endpoint.clone()),
    ("HEALTH", |health| health.error.is_none().to_string()),
    ("TOOK", |health| duration_text(health.took)),
    ("ERROR", |health| health.error.clone().unwrap_or_default()),
];

const STATUS: &[Column<(String, pb::StatusResponse)>] = &[
    ("ENDPOINT", |(endpoint, _)| endpoint.clone()),
    ("ID", |(_, status)| format!("{:x}", status.header.unwrap_or_default().member_id)),
    ("VERSION", |(_, status)| status.version.clone()),
    ("STORAGE VERSION", |(_, status)| status.storage_version.clone()),
    ("DB SIZE", |(_, status)| size(status.db_size)),
    ("IN USE", |(_, status)| size(status.db_size_in_use)),
    ("PERCENTAGE NOT IN USE", |(_, status)| {
        let used_percent = if status.db_size > 0 { status.db_size_in_use * 100 / status.db_size } else { 100 };
        format!("{}%", 100 - used_percent)
    }),
    ("QUOTA", |(_, status)| size(status.db_size_quota)),
    ("IS LEADER", |(_, status)| (status.leader == status.header.unwrap_or_default().member_id).to_string()),
    ("IS LEARNER", |(_, status)| status.is_learner.to_string()),
    ("RAFT TERM", |(_, status)| status.raft_term.to_string()),
    ("RAFT INDEX", |(_, status)| status.raft_index.to_string()),
    ("RAFT APPLIED INDEX", |(_, status)| status.raft_applied_index.to_string()),
    ("ERRORS", |(_, status)| status.errors.join(", ")),
    ("DOWNGRADE TARGET VERSION", |(_, status)| status.downgrade_info.clone().unwrap_or_default().target_version),
    ("DOWNGRADE ENABLED", |(_, status)| status.downgrade_info.clone().unwrap_or_default().enabled.to_string()),
];

const HASH: &[Column<(String, pb::HashKvResponse)>] = &[
    ("ENDPOINT", |(endpoint, _)| endpoint.clone()),
    ("HASH", |(_, reply)| reply.hash.to_string()),
    ("HASH REVISION", |(_, reply)| reply.hash_revision.to_string()),
];

/// The columns that etcdctl 3.6 has added.
const ADDED_IN_3_6: [&str; 7] = [
    "STORAGE VERSION",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
    "HASH REVISION",
];

fn size(bytes: i64) -> String {
    size_text(u64::try_from(bytes).unwrap_or(0))
}

/// The heading and the rows of a reply; None where etcdctl has no table of it. The simple form joins the cells by
/// commas.
pub(super) fn cells(reply: Printable<'_>, release: Release) -> Option<(Vec<&'static str>, Vec<Vec<String>>)> {
    fn fill<Item>(columns: &[Column<Item>], items: &[Item], release: Release) -> (Vec<&'static str>, Vec<Vec<String>>) {
        let columns = || columns.iter().filter(|(title, _)| release >= Release::V3_6 || !ADDED_IN_3_6.contains(title));
        let row = |item| columns().map(|(_, cell)| cell(item)).collect();
        (columns().map(|(title, _)| *title).collect(), items.iter().map(row).collect())
    }
    match reply {
        Printable::MemberList(reply) => Some(fill(MEMBER, &reply.members, release)),
        Printable::EndpointHealth(endpoints) => Some(fill(HEALTH, endpoints, release)),
        Printable::EndpointStatus(endpoints) => Some(fill(STATUS, endpoints, release)),
        Printable::EndpointHashKv(endpoints) => Some(fill(HASH, endpoints, release)),
        _ => None,
    }
}

/// Draws a table with right-aligned cells.
pub fn draw(heading: &[&str], rows: &[Vec<String>], release: Release) -> String {
    let border = |piece: &'static str, plain: &'static str| if release >= Release::V3_7 { piece } else { plain };
    let width = |text: &str| text.trim_end().chars().count();
    let widths: Vec<usize> = heading
        .iter()
        .enumerate()
        .map(|(column, title)| rows.iter().map(|row| width(&row[column])).max().unwrap_or(0).max(width(title)))
        .collect();
    let rule = |left, middle, right| {
        let bars: Vec<String> = widths.iter().map(|width| border("─", "-").repeat(width + 2)).collect();
        format!("{}{}{}\n", border(left, "+"), bars.join(border(middle, "+")), border(right, "+"))
    };
    let bar = border("│", "|");
    let line = |cells: Vec<String>| format!("{bar} {} {bar}\n", cells.join(&format!(" {bar} ")));
    let titles = heading.iter().zip(&widths).map(|(title, width)| format!("{title:^width$}")).collect();
    let mut table = rule("┌", "┬", "┐") + &line(titles);
    if !rows.is_empty() || release < Release::V3_7 {
        table.push_str(&rule("├", "┼", "┤"));
    }
    for row in rows {
        debug_assert_eq!(row.len(), heading.len());
        table.push_str(&line(
            row.iter().zip(&widths).map(|(cell, width)| format!("{:>width$}", cell.trim_end())).collect(),
        ));
    }
    table + &rule("└", "┴", "┘")
}
