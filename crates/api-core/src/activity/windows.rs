//! Keeps the rankings of the last minute, hour and day.
//!
//! Each window is a ring of spans. A span that has ended keeps only its heaviest names, which bounds the memory of all three rings.

use super::ranking::{Table, add};
use quorate_proto::quoratepb::activity_request::{By, Window};
use quorate_proto::quoratepb::{Counts, Ranking};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The number of names that a span which has ended keeps for each measure.
const KEPT: usize = 18;

/// One table for each kind of name.
#[derive(Default)]
pub(super) struct Tables {
    tables: [Table; 5],
    /// The exact counts of all connections.
    pub(super) total: Counts,
}

impl Tables {
    pub(super) fn by(&mut self, by: By) -> &mut Table {
        &mut self.tables[position(by)]
    }

    fn merge(&mut self, other: &Self) {
        add(&mut self.total, &other.total);
        self.tables.iter_mut().zip(&other.tables).for_each(|(own, other)| own.merge(other));
    }
}

fn position(by: By) -> usize {
    (by as usize).saturating_sub(By::Keys as usize)
}

struct Span {
    began: Instant,
    tables: Tables,
}

struct Ring {
    window: Duration,
    span: Duration,
    /// The oldest comes first, and the last one still grows. It is never empty.
    spans: VecDeque<Span>,
}

impl Ring {
    fn new(now: Instant, window_s: u64, span_s: u64) -> Self {
        let spans = [Span { began: now, tables: Tables::default() }].into();
        Self { window: Duration::from_secs(window_s), span: Duration::from_secs(span_s), spans }
    }

    fn add(&mut self, now: Instant, tables: &Tables) {
        let newest = self.spans.back_mut().expect("a ring has a span");
        newest.tables.merge(tables);
        if now.duration_since(newest.began) >= self.span {
            newest.tables.tables.iter_mut().for_each(|table| table.shrink(KEPT));
            self.spans.push_back(Span { began: now, tables: Tables::default() });
        }

        // A span ends when the next one begins, and it stays while any part of it is within the window.
        while self.spans.get(1).is_some_and(|second| now.duration_since(second.began) >= self.window) {
            self.spans.pop_front();
        }
    }
}

/// The three windows, in the order of [`Window`].
pub(super) struct Windows([Ring; 3]);

impl Windows {
    pub(super) fn new(now: Instant) -> Self {
        Self([Ring::new(now, 60, 4), Ring::new(now, 3_600, 120), Ring::new(now, 86_400, 3_600)])
    }

    /// Adds the counts since the last call.
    pub(super) fn add(&mut self, now: Instant, tables: &Tables) {
        self.0.iter_mut().for_each(|ring| ring.add(now, tables));
    }

    pub(super) fn ranking(&self, now: Instant, by: By, window: Window) -> Ranking {
        let spans = &self.0[window as usize].spans;
        let (mut table, mut total) = (Table::default(), Counts::default());
        for span in spans {
            table.merge(&span.tables.tables[position(by)]);
            add(&mut total, &span.tables.total);
        }

        let milliseconds = now.duration_since(spans[0].began).as_millis() as u64;
        Ranking { milliseconds, total: Some(total), calls_missed: table.calls_missed(), entries: table.into_ranked() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incident_leaves_each_window_in_turn_and_the_rings_stay_short() {
        let began = Instant::now();
        let mut windows = Windows::new(began);
        let mut incident = Tables::default();
        incident.by(By::Users).add(b"flooder", &Counts { calls: 9, ..Counts::default() });
        windows.add(began, &incident);

        let mut shown = Vec::new();
        for second in (5..=91_000).step_by(5) {
            let now = began + Duration::from_secs(second);
            windows.add(now, &Tables::default());
            assert!(windows.0.iter().map(|ring| ring.spans.len()).sum::<usize>() <= 75);
            if [55, 70, 3_600, 3_800, 86_400, 91_000].contains(&second) {
                let names = |window| windows.ranking(now, By::Users, window).entries.len();
                shown.push([Window::Minute, Window::Hour, Window::Day].map(names));
            }
        }
        assert_eq!(shown, [[1, 1, 1], [0, 1, 1], [0, 1, 1], [0, 0, 1], [0, 0, 1], [0, 0, 0]]);
    }
}
