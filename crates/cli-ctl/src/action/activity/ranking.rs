//! `top --by`: shows the busiest keys, prefixes, users, addresses or clients of all members together.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_go_compat::{count, escape, size_text};
use quorate_proto::quoratepb::activity_request::{By, Window};
use quorate_proto::quoratepb::{ActivityRequest, ActivityResponse, Counts, Ranking};
use serde_json::json;

use super::broadcast::Broadcaster;
use super::clients::counts_json;
use super::{OutputFormat, age_text, columns, rows_max};
use crate::client::Client;
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// Selects the counter by which a ranking is sorted.
type SortKey = fn(&Counts) -> u64;

/// The ranking that the flags ask for.
pub(crate) struct RankingQuery {
    by: By,
    window: Window,
    sort_key: SortKey,
    rows_max: usize,
    format: OutputFormat,
}

/// Fetches and formats a ranking for each refresh of the screen.
pub(crate) struct RankingView {
    query: RankingQuery,
    broadcaster: Broadcaster,
}

/// The sum of the members' rankings.
#[derive(Default)]
struct MergedRanking {
    entries: Vec<(Bytes, Counts)>,
    total: Counts,
    calls_missed: u64,
    milliseconds: u64,
}

impl RankingQuery {
    /// Returns `None` without `--by`.
    pub(crate) fn read(invocation: &Invocation, as_json: bool) -> Result<Option<Self>, Failure> {
        let wrong = |flag: &str, choices: &str| {
            Failure::arguments(format!("--{flag} is {:?}, expected {choices}", invocation.values.text(flag)))
        };
        let by = match invocation.values.given("by") {
            None if ["last", "sort", "rows"].iter().any(|flag| invocation.values.is_given(flag)) => {
                return Err(Failure::arguments("--last, --sort and --rows need --by"));
            }
            None => return Ok(None),
            Some("keys") => By::Keys,
            Some("prefixes") => By::Prefixes,
            Some("users") => By::Users,
            Some("addresses") => By::Addresses,
            Some("clients") => By::Clients,
            Some(_) => return Err(wrong("by", "keys, prefixes, users, addresses or clients")),
        };

        let window = match invocation.values.text("last") {
            "minute" | "1m" => Window::Minute,
            "hour" | "1h" => Window::Hour,
            "day" | "1d" | "24h" => Window::Day,
            _ => return Err(wrong("last", "minute, hour or day")),
        };
        let sort_key: SortKey = match invocation.values.text("sort") {
            "calls" => |counts| counts.calls,
            "bytes" => |counts| counts.bytes_in + counts.bytes_out,
            "work" => |counts| counts.work,
            _ => return Err(wrong("sort", "calls, bytes or work")),
        };

        let format = if as_json { OutputFormat::Json } else { OutputFormat::Text };
        Ok(Some(Self { by, window, sort_key, rows_max: rows_max(invocation, format), format }))
    }

    pub(crate) fn into_view(self, client: Client) -> RankingView {
        RankingView { query: self, broadcaster: Broadcaster::new(client) }
    }

    fn merge(&self, replies: &[ActivityResponse]) -> MergedRanking {
        let add = |merged: &mut Counts, part: Counts| {
            merged.calls += part.calls;
            merged.bytes_in += part.bytes_in;
            merged.bytes_out += part.bytes_out;
            merged.work += part.work;
        };

        let (mut merged, mut names) = (MergedRanking::default(), HashMap::<Bytes, Counts>::new());
        for Ranking { milliseconds, entries, total, calls_missed } in
            replies.iter().filter_map(|reply| reply.top.as_ref())
        {
            add(&mut merged.total, total.unwrap_or_default());
            merged.calls_missed += calls_missed;
            merged.milliseconds = merged.milliseconds.max(*milliseconds);
            for entry in entries {
                add(names.entry(entry.name.clone()).or_default(), entry.counts.unwrap_or_default());
            }
        }

        merged.entries = names.into_iter().collect();
        merged
            .entries
            .sort_by(|one, other| (self.sort_key)(&other.1).cmp(&(self.sort_key)(&one.1)).then(one.0.cmp(&other.0)));
        merged.entries.truncate(self.rows_max);
        merged
    }

    /// Returns the titles of the columns that make up a name.
    fn titles(&self) -> &'static [&'static str] {
        match self.by {
            By::Nothing | By::Keys => &["KEY"],
            By::Prefixes => &["PREFIX"],
            By::Users => &["USER"],
            By::Addresses => &["ADDRESS"],
            By::Clients => &["ADDRESS", "USER", "LIBRARY"],
        }
    }

    fn name_cells(&self, name: &[u8]) -> Vec<String> {
        let mut cells: Vec<String> = name.splitn(self.titles().len(), |&byte| byte == 0).map(escape).collect();
        cells.resize(self.titles().len(), String::new());
        cells
    }

    fn text(&self, merged: &MergedRanking) -> String {
        let total = (self.sort_key)(&merged.total).max(1) as f64;
        let rows = merged.entries.iter().map(|(name, counts)| {
            let share = format!("{:.0}%", 100.0 * (self.sort_key)(counts) as f64 / total);
            let figures = [
                share,
                count(counts.calls),
                size_text(counts.bytes_in),
                size_text(counts.bytes_out),
                count(counts.work),
            ];
            [figures.to_vec(), self.name_cells(name)].concat()
        });
        let table = columns::draw(&[&[">SHARE", ">CALLS", ">IN", ">OUT", ">WORK"], self.titles()].concat(), rows);

        let time = age_text((merged.milliseconds / 1_000).cast_signed());
        let mut text = format!("{} calls in the last {time}\n{table}", count(merged.total.calls));
        if merged.calls_missed > 0 {
            text += &format!(
                "There are many names, so each may have had up to {} more calls.\n",
                count(merged.calls_missed)
            );
        }
        text
    }

    fn json(&self, merged: &MergedRanking, missing: &[String]) -> String {
        let entries = merged.entries.iter().map(|(name, counts)| {
            let mut object = counts_json(*counts);
            for (title, cell) in self.titles().iter().zip(self.name_cells(name)) {
                object[title.to_lowercase()] = cell.into();
            }
            object
        });

        let (seconds, total) = (merged.milliseconds as f64 / 1_000.0, counts_json(merged.total));
        let entries: Vec<_> = entries.collect();
        format!(
            "{}\n",
            json!({ "seconds": seconds, "total": total, "calls_missed": merged.calls_missed, "entries": entries, "missing": missing })
        )
    }
}

impl RankingView {
    /// Returns the next page, and an error if members are missing from it.
    pub(crate) async fn page(&mut self) -> Result<(String, Result<(), Failure>), Failure> {
        let query = &self.query;
        let request =
            ActivityRequest { top: query.by as i32, window: query.window as i32, ..ActivityRequest::default() };
        let responses = self.broadcaster.broadcast(request).await?;

        let merged = query.merge(&responses.replies);
        let page = if query.format == OutputFormat::Json {
            query.json(&merged, &responses.missing)
        } else {
            query.text(&merged)
        };
        Ok((page, responses.ensure_complete()))
    }
}
