//! Decides which keys the names and flags of a `rollback` stand for.

use bytes::Bytes;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{quote, word};

use crate::action::pages::{range_of, with_slash};
use quorate_cli_common::failure::Failure;
use quorate_kubernetes::keys::namespace_of;

const NAMESPACE_FLAG: &str = "kubernetes-namespace";

/// The keys that one name stands for.
pub(super) struct Selection {
    pub(super) name: Vec<u8>,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    /// The name of a key stands for that key alone, and any other name for a directory: `app` includes `app/db`, but not `apple`.
    /// A name that `is_alone` may also have been meant as a prefix.
    Plain {
        is_alone: bool,
    },
    Exact,
    Prefix,
    Pattern,
    /// The name is the prefix of an API server, and these are some of its namespaces.
    Namespaces(Vec<Vec<u8>>),
}

impl Selection {
    /// Returns one selection for each name of the command line.
    pub(super) fn read_all(values: &Values) -> Result<Vec<Self>, Failure> {
        let namespaces: Vec<Vec<u8>> = values.each(NAMESPACE_FLAG).map(word::bytes).collect();
        if namespaces.iter().any(|name| name.is_empty() || name.contains(&b'/') || name.contains(&b',')) {
            return Err(Failure::arguments(format!(
                "--{NAMESPACE_FLAG} takes the name of one namespace; repeat it for more"
            )));
        }

        let kinds = [("prefix", Kind::Prefix), ("exact", Kind::Exact), ("pattern", Kind::Pattern)];
        let mut chosen: Vec<_> = kinds.into_iter().filter(|(flag, _)| values.is_set(flag)).collect();
        chosen.extend((!namespaces.is_empty()).then_some((NAMESPACE_FLAG, Kind::Namespaces(namespaces))));
        let kind = match &chosen[..] {
            [] => Kind::Plain { is_alone: values.words.len() == 1 },
            [(_, kind)] => kind.clone(),
            [(first, _), (second, _), ..] => {
                return Err(Failure::arguments(format!(
                    "--{first} and --{second} cannot be set at the same time, choose one"
                )));
            }
        };

        if values.words.is_empty() {
            return Err(Failure::arguments("rollback takes at least one key or prefix"));
        }
        let selection = |name: &String| match kind {
            Kind::Prefix if values.words.len() == 1 => Ok(Self { name: word::bytes(name), kind: Kind::Prefix }),
            _ if name.is_empty() => Err(Failure::arguments(
                "the name is empty: to roll back all keys of the cluster, give only that name, and --prefix",
            )),
            Kind::Namespaces(_) => Ok(Self { name: word::bytes(&with_slash(name)), kind: kind.clone() }),
            _ => Ok(Self { name: word::bytes(name), kind: kind.clone() }),
        };
        values.words.iter().map(selection).collect()
    }

    /// Returns a range that holds all selected keys.
    pub(super) fn range(&self) -> (Bytes, Bytes) {
        match self.kind {
            Kind::Exact => (self.name.clone().into(), [&self.name[..], b"\0"].concat().into()),
            Kind::Pattern => range_of(self.name.split(|&byte| byte == b'*').next().unwrap_or_default()),
            _ => range_of(&self.name),
        }
    }

    /// Returns whether a key of [`Self::range`] is selected.
    pub(super) fn includes(&self, key: &[u8], is_name_a_key: bool) -> bool {
        match &self.kind {
            Kind::Exact | Kind::Prefix => true,
            Kind::Plain { .. } if is_name_a_key => key == self.name,
            Kind::Plain { .. } => self.name.ends_with(b"/") || key.get(self.name.len()) == Some(&b'/'),
            Kind::Pattern => matches_pattern(&self.name, key),
            Kind::Namespaces(names) => namespace_of(&key[self.name.len()..])
                .is_some_and(|namespace| names.iter().any(|name| name == namespace)),
        }
    }

    /// Returns the note for a selection without any key. `scope` says which keys were looked at.
    pub(super) fn emptiness(&self, scope: &str) -> String {
        let hint = match &self.kind {
            Kind::Namespaces(names) => {
                let names: Vec<String> = names.iter().map(|name| quote(name)).collect();
                format!(" It has no namespace {}.", names.join(" or "))
            }
            Kind::Pattern if self.name.ends_with(b"/") => String::new(),
            Kind::Pattern => " A pattern includes the keys below it only if it ends with a slash.".to_owned(),
            _ if self.name.contains(&b'*') => " A * is a wildcard only with --pattern.".to_owned(),
            _ => String::new(),
        };
        format!("Nothing is selected by {}, {scope}.{hint}", quote(&self.name))
    }

    /// Returns whether the user must choose if a key of the range has changed that is not selected.
    pub(super) fn may_be_ambiguous(&self) -> bool {
        matches!(self.kind, Kind::Plain { is_alone: true })
    }

    /// Returns the error for such a key.
    pub(super) fn ambiguity(&self, other: &[u8]) -> Failure {
        Failure::arguments(format!(
            "{} could mean one key or a prefix, which would also change {}. Nothing was written: add --exact for the one key, or \
             --prefix for all keys that begin with it",
            quote(&self.name),
            quote(other)
        ))
    }
}

/// `*` stands for any bytes but a slash. A pattern that ends with a slash also matches everything below.
fn matches_pattern(pattern: &[u8], key: &[u8]) -> bool {
    let is_slash = |byte: &u8| *byte == b'/';
    let (directory, mut segments) = (pattern.strip_suffix(b"/"), key.split(is_slash));
    let mut wanted = directory.unwrap_or(pattern).split(is_slash);
    wanted.all(|wanted| segments.next().is_some_and(|segment| matches_segment(wanted, segment)))
        && segments.next().is_some() == directory.is_some()
}

fn matches_segment(pattern: &[u8], segment: &[u8]) -> bool {
    let mut pieces = pattern.split(|&byte| byte == b'*');
    let Some(rest) = segment.strip_prefix(pieces.next().unwrap_or_default()) else { return false };
    let Some(last) = pieces.next_back() else { return rest.is_empty() };

    // The earliest match of each piece leaves the most room for the following ones.
    let rest =
        pieces.try_fold(rest, |rest, piece| (0..=rest.len()).find_map(|start| rest[start..].strip_prefix(piece)));
    rest.is_some_and(|rest| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stays_within_one_segment() {
        for (pattern, key, is_matched) in [
            ("/r/*/shop/", "/r/pods/shop/a", true),
            ("/r/*/shop/", "/r/pods/shop/a/b", true),
            ("/r/*/shop/", "/r/pods/shop2/a", false),
            ("/r/*/shop/", "/r/clusterroles/shop", false),
            ("/r/*/shop/", "/r/x.io/widgets/shop/a", false),
            ("/r/*/shop/*", "/r/pods/shop/a/b", false),
            ("/r/namespaces/shop", "/r/namespaces/shop", true),
            ("/r/namespaces/shop", "/r/namespaces/shop2", false),
            ("a*b*ba", "abba", true),
            ("a*b*ba", "aba", false),
            ("a**", "a", true),
        ] {
            assert_eq!(matches_pattern(pattern.as_bytes(), key.as_bytes()), is_matched, "{pattern} {key}");
        }
    }
}
