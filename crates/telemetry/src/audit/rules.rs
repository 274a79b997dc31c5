//! The rules that decide which calls the audit log records.
//!
//! The first rule whose conditions all hold decides. If none does, everything is recorded except reads that succeeded.

use super::{Event, KeyUse, Kind};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The rules of `--quorate-audit-rules`, in their order.
#[derive(Clone, Debug, Default)]
pub struct Rules(Vec<Rule>);

#[derive(Clone, Debug)]
struct Rule {
    records: bool,
    /// The conditions by their names. One of each name must hold.
    conditions: BTreeMap<String, Vec<Condition>>,
}

#[derive(Clone, Debug)]
enum Condition {
    /// `None` stands for a call of any kind that was refused.
    Kind(Option<Kind>),
    User(String),
    Address(IpAddr),
    Prefix(String),
}

impl Rules {
    /// Reads the text of a file. The error names the line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let lines = (1..).zip(text.split(['\n', '\r']).map(str::trim));
        let rules = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let parsed = rules.map(|(number, line)| Rule::parse(line).map_err(|reason| format!("line {number}: {reason}")));
        parsed.collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether any rule could record a read that succeeded.
    pub(super) fn may_record_reads(&self) -> bool {
        self.0.iter().any(|rule| rule.records)
    }

    pub(super) fn record(&self, event: &Event<'_>) -> bool {
        let holds = |rule: &&Rule| {
            rule.conditions.values().all(|choices| choices.iter().any(|choice| choice.holds(event, rule.records)))
        };
        self.0.iter().find(holds).map_or(event.kind != Kind::Read || event.is_refused(), |rule| rule.records)
    }
}

impl Rule {
    fn parse(line: &str) -> Result<Self, String> {
        let mut words = line.split_whitespace();
        let records = match words.next() {
            Some("record") => true,
            Some("skip") => false,
            _ => return Err("a rule begins with \"record\" or \"skip\"".to_owned()),
        };

        let mut conditions = BTreeMap::<_, Vec<_>>::new();
        for word in words.take_while(|word| !word.starts_with('#')) {
            let (name, values) = word.split_once('=').unwrap_or((word, ""));
            for value in split_values(values, name == "prefix").map_err(|reason| format!("{word} {reason}"))? {
                conditions.entry(name.to_owned()).or_default().push(Condition::parse(name, value)?);
            }
        }
        Ok(Self { records, conditions })
    }
}

/// Splits a list at its commas. A prefix may end with a `*`, which says nothing. `\,` and `\*` stand for the characters.
fn split_values(text: &str, are_prefixes: bool) -> Result<Vec<String>, &'static str> {
    let (mut values, mut value, mut has_star) = (Vec::new(), String::new(), false);
    let mut characters = text.chars().peekable();
    loop {
        match characters.next() {
            None | Some(',') if value.is_empty() && !has_star => return Err("lacks a value, as in prefix=a/,b/"),
            None => return Ok([values, vec![value]].concat()),
            Some(',') => {
                values.push(std::mem::take(&mut value));
                has_star = false;
            }
            Some('*') if are_prefixes => has_star = true,
            Some(character) if has_star || character == '*' => {
                return Err("has a pattern, which rules do not use; write \\* for the character itself");
            }
            Some('"' | '\'' | '`' | '\u{2018}'..='\u{201e}') if value.is_empty() => {
                return Err("has quotes, which rules do not use");
            }
            Some('\\') => value.push(characters.next_if(|next| matches!(next, ',' | '*')).unwrap_or('\\')),
            Some(character) => value.push(character),
        }
    }
}

impl Condition {
    fn parse(name: &str, value: String) -> Result<Self, String> {
        let kind = |name: &str| match [Kind::Read, Kind::Write, Kind::Admin, Kind::Login]
            .into_iter()
            .find(|kind| kind.name() == name)
        {
            None if name != "refusal" => Err(format!("{name:?} is none of read, write, admin, login and refusal")),
            kind => Ok(kind),
        };

        match name {
            "kind" => kind(&value).map(Self::Kind),
            "user" => Ok(Self::User(value)),
            "prefix" => Ok(Self::Prefix(value)),
            "address" => match value.parse::<IpAddr>() {
                Ok(ip) => Ok(Self::Address(ip.to_canonical())),
                Err(_) => Err(format!("{value:?} is not an IP address")),
            },
            _ => Err(format!("{name:?} is none of kind=KIND, user=NAME, address=IP and prefix=PREFIX")),
        }
    }

    /// A prefix records a call that touches any of its keys, but skips only a call that stays within it. So a client cannot hide a
    /// write by adding a key that is skipped.
    fn holds(&self, event: &Event<'_>, records: bool) -> bool {
        match self {
            // A transaction that may write is of the kind `write`, and must not hide what it reads from a rule that records reads.
            Self::Kind(Some(Kind::Read)) if records && event.keys.iter().any(KeyUse::is_read) => true,
            Self::Kind(kind) => kind.map_or(event.is_refused(), |kind| kind == event.kind),
            Self::User(name) => event.user == Some(name),
            Self::Address(ip) => event.ip == Some(*ip),
            Self::Prefix(prefix) => {
                let mut ranges =
                    event.keys.iter().map(|key| (key.range(), key.range().within_prefix(prefix.as_bytes())));
                if records {
                    ranges.any(|(_, inside)| !inside.is_empty())
                } else {
                    !event.keys.is_empty() && ranges.all(|(whole, inside)| whole.within_prefix(b"") == inside)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::Outcome;

    fn event(kind: Kind, user: &'static str, keys: &[(&'static str, &'static str)]) -> Event<'static> {
        let keys = keys.iter().map(|&(key, end)| KeyUse::new("put", key.into(), end.into())).collect();
        Event { user: Some(user), keys, ..Event::new(kind, "grpc", "Txn", Outcome::Done) }
    }

    #[test]
    fn the_first_rule_decides_and_a_skipped_key_hides_no_other() {
        let text = "\u{feff}# noise\r\nrecord kind=refusal\r\n\r\nskip prefix=leases/ # many\nrecord kind=read prefix=secrets/\nskip user=bot\n";
        let rules = Rules::parse(text).unwrap();
        let mut reading = event(Kind::Write, "bot", &[("other", "")]);
        reading.keys.push(KeyUse::new("get", "secrets/k".into(), "".into()));
        for (event, is_recorded) in [
            (reading, true),
            (event(Kind::Write, "a", &[("leases/x", "")]), false),
            (event(Kind::Write, "a", &[("leases/", "leases0")]), false),
            (event(Kind::Write, "a", &[("leases/", "z")]), true),
            (event(Kind::Write, "a", &[("leases/x", ""), ("other", "")]), true),
            (Event { outcome: Outcome::Refused("no"), ..event(Kind::Write, "a", &[("leases/x", "")]) }, true),
            (event(Kind::Read, "bot", &[("a", "\0")]), true),
            (event(Kind::Read, "a", &[("other", "")]), false),
            (event(Kind::Write, "bot", &[("other", "")]), false),
            (event(Kind::Admin, "a", &[]), true),
        ] {
            assert_eq!(rules.record(&event), is_recorded, "{event:?}");
        }
    }

    #[test]
    fn a_rule_means_what_its_writer_meant() {
        for (text, key) in [
            ("record prefix=a/*", "a/k"),
            ("record prefix=b/**,a/", "a/k"),
            ("record prefix=a/ kind=read prefix=b/", "a/k"),
            ("# secrets\rskip user=bot\rrecord user=x,me prefix=a/\r", "a/k"),
            (r"record prefix=a\,\*", "a,*k"),
        ] {
            let rules = Rules::parse(text).unwrap();
            let recorded = [key, "ax"].map(|key| rules.record(&event(Kind::Read, "me", &[(key, "")])));
            assert_eq!(recorded, [true, false], "{text}");
        }
    }

    #[test]
    fn a_wrong_rule_is_refused_with_its_line() {
        for wrong in [
            "log",
            "record prefix=a/*/b",
            "record user=*",
            "record prefix=a/, b/",
            "skip kind=reads",
            "skip prefix=",
            "skip address=host",
            "skip usr=a",
            "skip user=\"a\"",
        ] {
            assert!(Rules::parse(&format!("\n{wrong}")).unwrap_err().starts_with("line 2: "), "{wrong}");
        }
    }
}
