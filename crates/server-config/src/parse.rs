//! Reading settings: Go's flag syntax, `ETCD_*` variables, a configuration file; each value checked by its flag's kind.

use super::checks::{self, Config};
use super::enforced::{self, UNKNOWN_VARIABLE};
use super::file;
use super::flag_values::{Note, Values};
use super::retired::{self, RetiredSetting};
use super::table::{FLAGS, Flag, Kind, Support, default_of, find};
use super::value::{check, quoted};
use quorate_go_compat::go_flags::{Reader, bool_value};
use quorate_go_compat::{io_text, parse_bool, parse_uint, secrets, urls, user_file};

/// What a command line asks for.
#[derive(Debug)]
pub enum Parsed {
    /// Run a server.
    Run(Box<Config>),
    /// Print the help.
    Help,
    /// Print the version.
    Version,
}

/// The reason why the configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The command line cannot be parsed. The caller prints the message and the usage, and exits with 2.
    #[error("{message}")]
    Usage {
        /// The error in etcd's words.
        message: String,
        /// The flag whose value is invalid, if that is the error.
        flag: Option<&'static Flag>,
    },
    /// The settings conflict, or a file or variable is invalid. The caller logs the message and exits with 1.
    #[error("{0}")]
    Settings(String),
}

/// The variable by which the image changes the default of `--quorate-new-data-retention`. Unlike an `ETCD_*` variable, it
/// also applies beside a file, and yields to the flag.
const DEFAULT_RETENTION: &str = "QUORATE_DEFAULT_RETENTION";

/// Flags of old releases that etcd still takes and ignores.
const IGNORED: [&str; 13] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
];

/// Reads the arguments (without the program's name), then the environment or the configuration file.
pub fn parse(arguments: &[String], environment: &[(String, String)]) -> Result<Parsed, ConfigError> {
    match read_arguments(arguments)? {
        Arguments::Help => Ok(Parsed::Help),
        Arguments::Version => Ok(Parsed::Version),
        Arguments::Values { values, retired, config_file } => {
            let read = |path: &str| user_file::read_bytes(path).map_err(|error| io_text::reason(&error));
            let config = collect(values, retired, config_file, environment, &read)
                .and_then(|(values, notes)| checks::resolve(&values, notes))
                .map_err(ConfigError::Settings)?;
            Ok(Parsed::Run(Box::new(config)))
        }
    }
}

/// The variables of this process. A variable that is not UTF-8 is left out, since no setting has such a name or value.
pub fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Reads a configuration file, which may be on another machine.
pub type FileReader<'a> = &'a dyn Fn(&str) -> Result<Vec<u8>, String>;

/// Returns the values with which a member runs, without the defaults.
pub(crate) fn given_values(
    arguments: &[String],
    environment: &[(String, String)],
    read: FileReader<'_>,
) -> Result<(Values, Vec<Note>), String> {
    match read_arguments(arguments).map_err(|error| error.to_string())? {
        Arguments::Help | Arguments::Version => Err("these arguments start no member".to_owned()),
        Arguments::Values { values, retired, config_file } => collect(values, retired, config_file, environment, read),
    }
}

/// Takes the values from the file if there is one, and otherwise from the flags and the environment.
fn collect(
    mut values: Values,
    mut retired: Vec<RetiredSetting>,
    config_file: Option<String>,
    environment: &[(String, String)],
    read: FileReader<'_>,
) -> Result<(Values, Vec<Note>), String> {
    let mut notes = Vec::new();
    match config_file.or_else(|| config_file_of(environment)) {
        Some(path) => {
            if !values.is_empty() || !retired.is_empty() {
                let text = "the configuration file is all that counts: flags and environment variables are ignored";
                notes.push(Note::warning(text, path.clone()));
            }
            let ignored = std::mem::take(&mut values);
            (values, retired) = read_file(&path, read, &mut notes)?;
            let variables = FLAGS.iter().filter_map(|flag| {
                let (_, text) = environment.iter().find(|(name, _)| *name == variable_name(flag.name))?;
                Some((flag.name, text))
            });
            enforced::check_ignored(ignored.iter().map(|(name, text)| (*name, text)).chain(variables), &values, &path)?;
        }
        None => drop(retired.splice(..0, read_environment(environment, &mut values, &mut notes)?)),
    }
    if let Some((_, text)) = environment.iter().find(|(name, text)| name == DEFAULT_RETENTION && !text.is_empty()) {
        values.entry("quorate-new-data-retention").or_insert_with(|| text.clone());
    }
    retired::apply(retired, &mut values, &mut notes)?;
    enforced::check_spelling(&notes, environment, &values)?;
    drop_without_effect(&mut values, &mut notes)?;
    offset_ports(&mut values)?;
    Ok((values, notes))
}

fn read_file(path: &str, read: FileReader<'_>, notes: &mut Vec<Note>) -> Result<(Values, Vec<RetiredSetting>), String> {
    let bytes = read(path).map_err(|reason| format!("open {path}: {reason}"))?;
    secrets::note_file(&String::from_utf8_lossy(&bytes));

    let (mut values, mut retired) = (Values::new(), Vec::new());
    for (flag, text) in file::read(&bytes, &mut retired, notes).map_err(|reason| format!("{path}: {reason}"))? {
        values.insert(flag.name, normalize(flag, text));
    }
    // Flags and variables that set `listen-client-urls` must also set `advertise-client-urls`, but a file need not.
    values.entry("advertise-client-urls").or_insert_with_key(|name| default_of(name).to_owned());
    Ok((values, retired))
}

enum Arguments {
    Help,
    Version,
    Values { values: Values, retired: Vec<RetiredSetting>, config_file: Option<String> },
}

fn read_arguments(arguments: &[String]) -> Result<Arguments, ConfigError> {
    let usage = |message| ConfigError::Usage { message, flag: None };
    let (mut values, mut retired) = (Values::new(), Vec::new());
    let mut config_file = None;
    let mut version = false;
    let mut reader = Reader::new(arguments);
    while let Some(written) = reader.flag().map_err(usage)? {
        match written.name {
            "h" | "help" => return Ok(Arguments::Help),
            "version" => {
                let text = reader.value(written, true).map_err(usage)?;
                version = bool_value(text).map_err(|reason| usage(written.refused(true, text, &reason.to_string())))?;
            }
            "config-file" => {
                let path = reader.value(written, false).map_err(usage)?;
                config_file = Some(path.to_owned()).filter(|path| !path.is_empty());
            }
            name if IGNORED.contains(&name) => {}
            name => {
                let kind = find(name).map(|flag| flag.kind).or_else(|| retired::kind_of(name));
                let is_bool = kind.ok_or_else(|| usage(written.unknown()))? == Kind::Bool;
                let text = reader.value(written, is_bool).map_err(usage)?;
                let invalid = |(flag, reason): (&'static Flag, String)| ConfigError::Usage {
                    message: written.refused(is_bool, text, &reason),
                    flag: Some(flag),
                };

                if let Some(setting) = RetiredSetting::of(name, text, format!("--{name}")) {
                    setting.check().map_err(invalid)?;
                    retired.push(setting);
                    continue;
                }
                let flag = find(name).expect("a name without a current flag is retired with every value");
                check(flag, text).map_err(|reason| invalid((flag, reason)))?;

                // Each `--feature-gates` adds to those before it, as in etcd.
                let text = match values.get(flag.name) {
                    Some(earlier) if flag.name == "feature-gates" => format!("{earlier},{text}"),
                    _ => text.to_owned(),
                };
                values.insert(flag.name, normalize(flag, text));
            }
        }
    }

    if let rest @ [extra, ..] = reader.rest() {
        let before = &arguments[..arguments.len() - rest.len()];
        return Err(ConfigError::Settings(match secrets::may_follow_as_secret(before) {
            true => format!(
                "argument {} is not a valid flag. It is not shown, because it may be a secret",
                before.len() + 1
            ),
            false => format!("{extra:?} is not a valid flag"),
        }));
    }
    Ok(if version { Arguments::Version } else { Arguments::Values { values, retired, config_file } })
}

fn variable_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"))
}

fn config_file_of(environment: &[(String, String)]) -> Option<String> {
    environment
        .iter()
        .find(|(name, _)| name == "ETCD_CONFIG_FILE")
        .map(|(_, path)| path.clone())
        .filter(|p| !p.is_empty())
}

/// Adds the variables to `values`, and returns the retired ones.
fn read_environment(
    environment: &[(String, String)],
    values: &mut Values,
    notes: &mut Vec<Note>,
) -> Result<Vec<RetiredSetting>, String> {
    let mut retired = Vec::new();
    let on_command_line: Vec<&'static str> = values.keys().copied().collect();
    for (variable, text) in environment.iter().filter(|(name, _)| name.starts_with("ETCD_")) {
        let name = variable["ETCD_".len()..].to_ascii_lowercase().replace('_', "-");
        if let Some(setting) = RetiredSetting::of(&name, text, variable.clone()) {
            retired.extend((!text.is_empty()).then_some(setting));
            continue;
        }

        let Some(flag) = FLAGS.iter().find(|flag| variable_name(flag.name) == *variable) else {
            if variable != "ETCD_CONFIG_FILE" {
                notes.push(Note::warning(UNKNOWN_VARIABLE, variable.clone()));
            }
            continue;
        };
        if on_command_line.contains(&flag.name) {
            return Err(format!(
                "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                 environment variable or disable flag)): {variable}"
            ));
        }
        // An empty variable counts as not set, as in etcd.
        if text.is_empty() {
            continue;
        }
        check(flag, text).map_err(|reason| format!("invalid value {} for {variable}: {reason}", quoted(text)))?;
        notes.push(Note::information("recognized and used environment variable", variable.clone()));
        values.insert(flag.name, normalize(flag, text.clone()));
    }
    Ok(retired)
}

/// Applies `--port-offset`, which changes the default ports and name for a further member on the same machine.
fn offset_ports(values: &mut Values) -> Result<(), String> {
    let Some(text) = values.remove("port-offset") else { return Ok(()) };
    let offset = parse_uint(&text, 0).expect("checked by the flag's kind");
    if offset == 0 {
        return Ok(());
    }
    let pairs = [("listen-client-urls", "advertise-client-urls"), ("listen-peer-urls", "initial-advertise-peer-urls")];
    // An explicit listen URL gets no offset, and its advertise URL keeps the usual default.
    for (listen, advertise) in pairs {
        if values.contains_key(listen) {
            continue;
        }
        let default = urls::parse(default_of(listen)).expect("a default is a URL");
        let port = u16::try_from(u64::from(default.port).saturating_add(offset))
            .map_err(|_| format!("--port-offset={offset} leads beyond the last port, 65535"))?;
        let url = format!("http://{}:{port}", default.host);
        values.insert(listen, url.clone());
        values.entry(advertise).or_insert(url);
    }
    values.entry("name").or_insert_with(|| format!("default-{offset}"));
    Ok(())
}

/// Adds a note for each flag that has no effect, and refuses flags that are unsafe to ignore.
fn drop_without_effect(values: &mut Values, notes: &mut Vec<Note>) -> Result<(), String> {
    for flag in FLAGS {
        let Some(text) = values.get(flag.name) else { continue };
        let is_default =
            text == flag.default || (flag.kind == Kind::Bool && parse_bool(text) == parse_bool(flag.default));
        match flag.support {
            Support::Served => continue,
            Support::Refused if !is_default => {
                return Err(format!(
                    "--{} is not served by this release of Quorate, and ignoring it would be dangerous: leave it out",
                    flag.name
                ));
            }
            Support::WithoutEffect if !is_default => {
                notes.push(Note::information("accepted for etcd's sake, without effect", format!("--{}", flag.name)));
                // The value stays, so that it is still validated as etcd does.
                continue;
            }
            Support::Deprecated(text) => notes.push(Note::warning(text, format!("--{}", flag.name))),
            Support::Refused | Support::WithoutEffect => {}
        }
        values.remove(flag.name);
    }
    Ok(())
}

/// Normalizes a value. A log level may be in upper case, and an empty one means the default.
fn normalize(flag: &Flag, text: String) -> String {
    match flag.name {
        "log-level" if text.is_empty() => flag.default.to_owned(),
        "log-level" => text.to_ascii_lowercase(),
        _ => text,
    }
}
