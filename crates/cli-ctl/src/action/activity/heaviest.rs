//! `top --by`: shows the busiest keys, prefixes, users, addresses or clients of all members together.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_go_compat::{count, escape, size_text};
use quorate_proto::quoratepb::activity_request::{By, Window};
use quorate_proto::quoratepb::{ActivityRequest, ActivityResponse, Counts, Ranking};
use serde_json::json;

use super::clients::counts_json;
use super::survey::Survey;
use super::{Form, age_text, columns, rows_max};
use crate::client::Client;
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;

/// A figure by which names are sorted.
type Measure = fn(&Counts) -> u64;

/// The ranking that the flags ask for.
pub(crate) struct Question {
    by: By,
    window: Window,
    measure: Measure,
    rows_max: usize,
    form: Form,
}

/// The source of the pages for a question.
pub(crate) struct Heaviest {
    question: Question,
    survey: Survey,
}

/// The sum of the members' rankings.
#[derive(Default)]
struct Sum {
    entries: Vec<(Bytes, Counts)>,
    total: Counts,
    calls_missed: u64,
    milliseconds: u64,
}

impl Question {
    /// Returns `None` without `--by`.
    pub(crate) fn read(run: &Invocation, as_json: bool) -> Result<Option<Self>, Failure> {
        let wrong = |flag: &str, choices: &str| {
            Failure::arguments(format!("--{flag} is {:?}, expected {choices}", run.values.text(flag)))
        };
        let by = match run.values.given("by") {
            None if ["last", "sort", "rows"].iter().any(|flag| run.values.is_given(flag)) => {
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

        let window = match run.values.text("last") {
            "minute" | "1m" => Window::Minute,
            "hour" | "1h" => Window::Hour,
            "day" | "1d" | "24h" => Window::Day,
            _ => return Err(wrong("last", "minute, hour or day")),
        };
        let measure: Measure = match run.values.text("sort") {
            "calls" => |counts| counts.calls,
            "bytes" => |counts| counts.bytes_in + counts.bytes_out,
            "work" => |counts| counts.work,
            _ => return Err(wrong("sort", "calls, bytes or work")),
        };

        let form = if as_json { Form::Json } else { Form::Text };
        Ok(Some(Self { by, window, measure, rows_max: rows_max(run, form), form }))
    }

    pub(crate) fn asked_of(self, client: Client) -> Heaviest {
        Heaviest { question: self, survey: Survey::new(client) }
    }

    fn sum(&self, replies: &[ActivityResponse]) -> Sum {
        let add = |sum: &mut Counts, part: Counts| {
            sum.calls += part.calls;
            sum.bytes_in += part.bytes_in;
            sum.bytes_out += part.bytes_out;
            sum.work += part.work;
        };

        let (mut sum, mut names) = (Sum::default(), HashMap::<Bytes, Counts>::new());
        for Ranking { milliseconds, entries, total, calls_missed } in
            replies.iter().filter_map(|reply| reply.top.as_ref())
        {
            add(&mut sum.total, total.unwrap_or_default());
            sum.calls_missed += calls_missed;
            sum.milliseconds = sum.milliseconds.max(*milliseconds);
            for entry in entries {
                add(names.entry(entry.name.clone()).or_default(), entry.counts.unwrap_or_default());
            }
        }

        sum.entries = names.into_iter().collect();
        sum.entries
            .sort_by(|one, other| (self.measure)(&other.1).cmp(&(self.measure)(&one.1)).then(one.0.cmp(&other.0)));
        sum.entries.truncate(self.rows_max);
        sum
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

    fn text(&self, sum: &Sum) -> String {
        let whole = (self.measure)(&sum.total).max(1) as f64;
        let rows = sum.entries.iter().map(|(name, counts)| {
            let share = format!("{:.0}%", 100.0 * (self.measure)(counts) as f64 / whole);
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

        let time = age_text((sum.milliseconds / 1_000).cast_signed());
        let mut text = format!("{} calls in the last {time}\n{table}", count(sum.total.calls));
        if sum.calls_missed > 0 {
            text +=
                &format!("There are many names, so each may have had up to {} more calls.\n", count(sum.calls_missed));
        }
        text
    }

    fn json(&self, sum: &Sum, missing: &[String]) -> String {
        let entries = sum.entries.iter().map(|(name, counts)| {
            let mut object = counts_json(*counts);
            for (title, cell) in self.titles().iter().zip(self.name_cells(name)) {
                object[title.to_lowercase()] = cell.into();
            }
            object
        });

        let (seconds, total) = (sum.milliseconds as f64 / 1_000.0, counts_json(sum.total));
        let entries: Vec<_> = entries.collect();
        format!(
            "{}\n",
            json!({ "seconds": seconds, "total": total, "calls_missed": sum.calls_missed, "entries": entries, "missing": missing })
        )
    }
}

impl Heaviest {
    /// Returns the next page, and an error if members are missing from it.
    pub(crate) async fn page(&mut self) -> Result<(String, Result<(), Failure>), Failure> {
        let question = &self.question;
        let request =
            ActivityRequest { top: question.by as i32, window: question.window as i32, ..ActivityRequest::default() };
        let answers = self.survey.ask(request).await?;

        let sum = question.sum(&answers.replies);
        let page =
            if question.form == Form::Json { question.json(&sum, &answers.missing) } else { question.text(&sum) };
        Ok((page, answers.ensure_whole()))
    }
}
