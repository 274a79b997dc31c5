//! Translates the settings of etcd 3.4 to 3.6 into current ones, whether they are flags, variables or keys of the file.
//!
//! A current name wins over a retired one, so a configuration that serves several releases of etcd keeps its meaning.

use super::flag_values::{Note, Values};
use super::table::{Flag, Kind, find};
use super::value::check;
use quorate_etcd_releases::retired::{self, EXPERIMENTAL, Fate, rows_of_setting};

/// A setting that the user has given under a retired name, or with a retired value.
pub(crate) struct RetiredSetting {
    /// The flag, variable or key as the user wrote it.
    subject: String,
    fate: Fate,
    text: String,
}

impl RetiredSetting {
    /// Returns `None` if this name with this value is not retired.
    pub(crate) fn of(name: &str, text: &str, subject: String) -> Option<Self> {
        let fate = retired::setting(name, text).or_else(|| Some(Fate::Alias(stable_flag(name)?.name)))?;
        Some(Self { subject, fate, text: text.to_owned() })
    }

    /// A retired key without a value.
    pub(crate) fn empty(subject: String) -> Self {
        Self { subject, fate: Fate::Harmless("it is empty"), text: String::new() }
    }

    /// Returns the current flag and its value, if the setting has an effect.
    fn translated(&self) -> Option<(&'static Flag, String)> {
        let (name, text) = match self.fate {
            Fate::Alias(name) => (name, self.text.clone()),
            Fate::Sets(name, text) => (name, text.to_owned()),
            Fate::Gate(gate) => ("feature-gates", format!("{gate}={}", self.text)),
            Fate::Harmless(_) | Fate::Refused(_) => return None,
        };
        Some((find(name).expect("the table names current flags"), text))
    }

    /// Checks the value. An error has the flag whose rule it breaks.
    pub(crate) fn check(&self) -> Result<(), (&'static Flag, String)> {
        self.translated().map_or(Ok(()), |(flag, text)| check(flag, &text).map_err(|reason| (flag, reason)))
    }
}

fn stable_flag(name: &str) -> Option<&'static Flag> {
    find(name.strip_prefix(EXPERIMENTAL)?)
}

/// Returns the kind of value that a retired name takes, or `None` if the name is not retired.
pub(crate) fn kind_of(name: &str) -> Option<Kind> {
    let Some(row) = rows_of_setting(name).next() else { return stable_flag(name).map(|flag| flag.kind) };
    Some(match row.fate {
        Fate::Alias(current) => find(current)?.kind,
        _ if row.kind == retired::Kind::Switch => Kind::Bool,
        _ => Kind::Text,
    })
}

/// Adds the retired settings to `values`. Of two that have the same effect, the later one counts.
pub(crate) fn apply(settings: Vec<RetiredSetting>, values: &mut Values, notes: &mut Vec<Note>) -> Result<(), String> {
    for setting in settings.into_iter().rev() {
        let subject = setting.subject.clone();
        let note = match (setting.fate, setting.check(), setting.translated()) {
            (Fate::Refused(remedy), ..) => {
                return Err(format!("{subject}={} is not supported: {remedy}", setting.text));
            }
            (Fate::Harmless(reason), ..) => Note::information(&format!("accepted without effect: {reason}"), subject),
            // etcd 3.7 starts with any value in such a variable or key.
            (_, Err((_, reason)), _) => {
                Note::warning(&format!("ignored, because its value is invalid: {reason}"), subject)
            }
            (_, _, Some((flag, text))) => set(flag, text, subject, values),
            (_, _, None) => unreachable!("every other fate has a translation"),
        };
        notes.push(note);
    }
    Ok(())
}

fn set(flag: &'static Flag, text: String, subject: String, values: &mut Values) -> Note {
    let text = match values.get(flag.name) {
        // The last value of a gate counts.
        Some(later) if flag.name == "feature-gates" => format!("{text},{later}"),
        Some(current) if *current != text => {
            return Note::warning(&format!("ignored, because --{} is set, too", flag.name), subject);
        }
        _ => text,
    };
    values.insert(flag.name, text);
    Note::information(&format!("taken as --{}", flag.name), subject)
}

#[cfg(test)]
mod tests {
    use crate::{Config, Parsed, parse};
    use quorate_etcd_releases::retired::{Fate, Kind, RETIRED};
    use std::time::Duration;

    /// Returns the configuration with one setting as a flag, as a variable and as a key of the file.
    fn in_each_form(name: &str, text: &str, yaml: &str) -> [Result<Config, String>; 3] {
        let path = std::env::temp_dir().join(format!(
            "quorate-retired-{}-{:?}",
            std::process::id(),
            std::thread::current().id()
        ));
        std::fs::write(&path, format!("{name}: {yaml}\n")).unwrap();
        let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));

        let forms = [
            read(&[format!("--{name}={text}")], &[]),
            read(&[], &[(variable, text.to_owned())]),
            read(&[format!("--config-file={}", path.display())], &[]),
        ];
        std::fs::remove_file(path).unwrap();
        forms
    }

    fn read(arguments: &[String], environment: &[(String, String)]) -> Result<Config, String> {
        match parse(arguments, environment).map_err(|error| error.to_string())? {
            Parsed::Run(config) => Ok(*config),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn each_row_is_known_in_each_form() {
        for row in RETIRED.iter().filter(|row| matches!(row.kind, Kind::Setting | Kind::Switch)) {
            let any = match (row.kind, row.fate) {
                (Kind::Switch, Fate::Harmless(_)) => "false",
                (Kind::Switch, _) => "true",
                _ => "7",
            };
            let text = row.values.first().unwrap_or(&any);
            for outcome in row.names.iter().flat_map(|name| in_each_form(name, text, text)) {
                match (row.fate, outcome) {
                    (Fate::Refused(remedy), Err(error)) => assert!(error.contains(remedy), "{error}"),
                    (Fate::Refused(_), Ok(_)) => panic!("{row:?} is accepted"),
                    // As in etcd, this gate needs another one.
                    (Fate::Gate("LeaseCheckpointPersist"), Err(error)) => {
                        assert!(error.contains("requires"), "{error}")
                    }
                    (_, outcome) => {
                        let notes = outcome.unwrap_or_else(|error| panic!("{row:?}: {error}")).notes;
                        assert!(
                            notes.iter().all(|note| !note.is_warning || note.subject == "--feature-gates"),
                            "{row:?}: {notes:?}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn a_tls_key_that_etcd_ignores_beside_its_section_gets_a_warning() {
        let warns = |text: &str| {
            let mut notes = Vec::new();
            crate::file::read(text.as_bytes(), &mut Vec::new(), &mut notes).unwrap();
            notes.iter().any(|note| note.is_warning && note.subject == "trusted-ca-file")
        };
        assert!(warns("trusted-ca-file: a\nclient-transport-security: {cert-file: b}\n"));
        assert!(!warns("trusted-ca-file: a\ncert-file: b\n"));
    }

    #[test]
    fn a_retired_setting_has_its_effect_in_each_form() {
        for config in in_each_form("experimental-warning-apply-duration", "7s", "7000000000") {
            assert_eq!(config.unwrap().operations.warning_apply_duration, Duration::from_secs(7));
        }
        for config in in_each_form("experimental-initial-corrupt-check", "true", "yes") {
            assert!(config.unwrap().operations.features.is_enabled("InitialCorruptCheck"));
        }
        for config in in_each_form("debug", "true", "true") {
            assert_eq!(config.unwrap().log.level, "debug");
        }
    }

    #[test]
    fn the_current_name_wins() {
        let arguments = ["--log-level=warn", "--feature-gates=InitialCorruptCheck=false"].map(str::to_owned);
        let variables = ["ETCD_DEBUG", "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "ETCD_EXPERIMENTAL_MAX_LEARNERS"];
        let config = read(&arguments, &variables.map(|name| (name.to_owned(), "true".to_owned()))).unwrap();

        assert_eq!((&*config.log.level, config.operations.features.changed().count()), ("warn", 0));
        let warned: Vec<&str> = config.notes.iter().filter(|note| note.is_warning).map(|note| &*note.subject).collect();
        assert_eq!(warned, ["ETCD_EXPERIMENTAL_MAX_LEARNERS", "ETCD_DEBUG"]);
    }
}
