//! Prometheus' text format.

use crate::metrics::Histogram;
use std::fmt::{Display, Write};

/// Metrics written as text; sorted by name when finished.
#[derive(Default)]
pub struct Exposition {
    families: Vec<(String, String)>,
}

impl Exposition {
    /// A number that only grows.
    pub fn counter<'a, V: Value>(&'a mut self, name: &'a str, help: &'a str) -> Family<'a, V> {
        Family { page: self, name, help, kind: "counter", write: write_number }
    }

    /// A number that grows and shrinks.
    pub fn gauge<'a, V: Value>(&'a mut self, name: &'a str, help: &'a str) -> Family<'a, V> {
        Family { page: self, name, help, kind: "gauge", write: write_number }
    }

    /// Values counted by buckets.
    pub fn histogram<'a, 'h>(&'a mut self, name: &'a str, help: &'a str) -> Family<'a, &'h Histogram> {
        Family { page: self, name, help, kind: "histogram", write: write_histogram }
    }

    /// The page.
    pub fn finish(mut self) -> String {
        self.families.sort();
        self.families.into_iter().map(|(_, text)| text).collect()
    }
}

/// A metric with its name and help, before it has values.
#[must_use = "a metric without values is not on the page"]
pub struct Family<'a, V> {
    page: &'a mut Exposition,
    name: &'a str,
    help: &'a str,
    kind: &'static str,
    /// Writes the lines of one value, given the name and the labels.
    write: fn(&mut String, &str, &str, V),
}

impl<V> Family<'_, V> {
    /// A metric without labels.
    pub fn show(self, value: V) {
        self.show_each([(String::new(), value)]);
    }

    /// A metric with one value per set of labels (`name="value",...`, sorted by name; see [`label`]); left out when
    /// there are none.
    pub fn show_each(self, values: impl IntoIterator<Item = (String, V)>) {
        let Self { page, name, help, kind, write } = self;
        let mut lines = String::new();
        values.into_iter().for_each(|(labels, value)| write(&mut lines, name, &labels, value));
        if !lines.is_empty() {
            page.families.push((name.to_owned(), format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{lines}")));
        }
    }
}

fn write_number(text: &mut String, name: &str, labels: &str, value: impl Value) {
    let (open, close) = if labels.is_empty() { ("", "") } else { ("{", "}") };
    writeln!(text, "{name}{open}{labels}{close} {}", go_number(value.value())).expect("writing to a string can't fail");
}

fn write_histogram(text: &mut String, name: &str, labels: &str, histogram: &Histogram) {
    let (buckets, count, sum) = histogram.read();
    let (bucket, comma) = (format!("{name}_bucket"), if labels.is_empty() { "" } else { "," });
    let bounded = buckets.into_iter().map(|(bound, below)| (go_number(bound), below));
    for (bound, below) in bounded.chain([("+Inf".to_owned(), count)]) {
        write_number(text, &bucket, &format!("{labels}{comma}le=\"{bound}\""), below);
    }
    write_number(text, &format!("{name}_sum"), labels, sum);
    write_number(text, &format!("{name}_count"), labels, count);
}

/// A type that converts to a Prometheus value, which is a float.
pub trait Value {
    fn value(&self) -> f64;
}

impl Value for u64 {
    fn value(&self) -> f64 {
        *self as f64
    }
}

impl Value for i64 {
    fn value(&self) -> f64 {
        *self as f64
    }
}

impl Value for f64 {
    fn value(&self) -> f64 {
        *self
    }
}

/// A number as Go's library prints it, since scripts read these pages as text: the shortest digits, with an exponent
/// from a million on and below a ten-thousandth.
fn go_number(value: f64) -> String {
    let scientific = format!("{value:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific;
    };
    match exponent.parse::<i32>() {
        Ok(exponent) if value != 0.0 && !(-4..6).contains(&exponent) => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.abs())
        }
        _ => value.to_string(),
    }
}

/// One label, its value escaped.
pub fn label(name: &str, value: impl Display) -> String {
    let value = value.to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!("{name}=\"{value}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_gos() {
        for (value, text) in [
            (0.0, "0"),
            (1.0, "1"),
            (999_999.0, "999999"),
            (1_000_000.0, "1e+06"),
            (2_147_483_648.0, "2.147483648e+09"),
            (0.0001, "0.0001"),
            (0.000_052_5, "5.25e-05"),
            (-1.0, "-1"),
            (1.03, "1.03"),
            (1.258350592e10, "1.258350592e+10"),
        ] {
            assert_eq!(go_number(value), text);
        }
    }

    #[test]
    fn a_family_without_lines_is_left_out() {
        let mut exposition = Exposition::default();
        exposition.gauge("a", "Nothing.").show_each(Vec::<(String, u64)>::new());
        assert_eq!(exposition.finish(), "");
    }

    #[test]
    fn the_page_is_sorted_and_complete() {
        let mut exposition = Exposition::default();
        exposition.gauge("b_size", "A size.").show(7u64);
        exposition.counter("a_total", "Some.").show_each([(label("who", "x\"\\\n"), 1u64), (label("who", "y"), 2u64)]);
        let histogram = Histogram::exponential(0.5, 2.0, 2);
        histogram.observe(0.75);
        exposition.histogram("c_seconds", "Times.").show_each([(label("ok", true), &histogram)]);
        assert_eq!(
            exposition.finish(),
            "# HELP a_total Some.\n# TYPE a_total counter\na_total{who=\"x\\\"\\\\\\n\"} 1\na_total{who=\"y\"} 2\n\
             # HELP b_size A size.\n# TYPE b_size gauge\nb_size 7\n\
             # HELP c_seconds Times.\n# TYPE c_seconds histogram\nc_seconds_bucket{ok=\"true\",le=\"0.5\"} 0\n\
             c_seconds_bucket{ok=\"true\",le=\"1\"} 1\nc_seconds_bucket{ok=\"true\",le=\"+Inf\"} 1\n\
             c_seconds_sum{ok=\"true\"} 0.75\nc_seconds_count{ok=\"true\"} 1\n"
        );
    }
}
