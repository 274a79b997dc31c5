//! The global flags: endpoints, credentials and output format.
//!
//! A value comes from the command line, else from the variable `ETCDCTL_NAME`, else from the default. Giving both the
//! flag and the variable is an error, since the user could not tell which one counts.

use std::time::Duration;

use quorate_cli_common::discovery::{Discovery, drop_insecure};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::Format;
use quorate_cli_common::release::{self, Release};
use quorate_go_compat::flags::{Flag, Hint, Kind, Values};
use quorate_go_compat::secrets::shown_value;
use quorate_go_compat::{duration_text, parse_duration};
use quorate_net::client::tls::{Tls, TlsFiles, Verification};

/// The variables' prefix.
const VARIABLE_PREFIX: &str = "ETCDCTL_";
/// The request size limit if `--max-request-bytes` is not given.
const REQUEST_BYTES_DEFAULT: usize = 2 * 1024 * 1024;
/// The response size limit if `--max-recv-bytes` is not given. It is the most that gRPC's framing allows.
const RECEIVE_BYTES_DEFAULT: usize = i32::MAX as usize;

/// The flags that every command takes.
pub(crate) static FLAGS: &[Flag] = &[
    Flag::new("endpoints", Kind::Texts, "gRPC endpoints").or("127.0.0.1:2379"),
    Flag::new("debug", Kind::Bool, "enable client-side debug logging"),
    Flag::new("write-out", Kind::Text, "set the output format (fields, json, protobuf, simple, table)")
        .short('w')
        .or("simple")
        .with_hint(Hint::OneOf(&["fields", "json", "protobuf", "simple", "table"])),
    Flag::new("hex", Kind::Bool, "print byte strings as hex encoded strings"),
    Flag::new("dial-timeout", Kind::Duration, "dial timeout for client connections").or("2s"),
    Flag::new("command-timeout", Kind::Duration, "timeout for short running command (excluding dial timeout)").or("5s"),
    Flag::new("keepalive-time", Kind::Duration, "keepalive time for client connections").or("2s"),
    Flag::new("keepalive-timeout", Kind::Duration, "keepalive timeout for client connections").or("6s"),
    Flag::new(
        "max-request-bytes",
        Kind::Int,
        "client-side request send limit in bytes (if 0, it defaults to 2.0 MiB (2 * 1024 * 1024).)",
    ),
    Flag::new(
        "max-recv-bytes",
        Kind::Int,
        "client-side response receive limit in bytes (if 0, it defaults to \"math.MaxInt32\")",
    ),
    Flag::new("insecure-transport", Kind::Bool, "disable transport security for client connections").or("true"),
    Flag::new("insecure-discovery", Kind::Bool, "accept insecure SRV records describing cluster endpoints").or("true"),
    Flag::new(
        "insecure-skip-tls-verify",
        Kind::Bool,
        "skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)",
    ),
    Flag::new("cert", Kind::Text, "identify secure client using this TLS certificate file").with_hint(Hint::File),
    Flag::new("key", Kind::Text, "identify secure client using this TLS key file").with_hint(Hint::File),
    Flag::new("cacert", Kind::Text, "verify certificates of TLS-enabled secure servers using this CA bundle")
        .with_hint(Hint::File),
    Flag::new(
        "auth-jwt-token",
        Kind::Text,
        "JWT token used for authentication (if this option is used, --user and --password should not be set)",
    ),
    Flag::new("user", Kind::Text, "username[:password] for authentication (prompt if password is not supplied)"),
    Flag::new(
        "password",
        Kind::Text,
        "password for authentication (if this option is used, --user option shouldn't include password)",
    ),
    Flag::new("discovery-srv", Kind::Text, "domain name to query for SRV records describing cluster endpoints")
        .short('d'),
    Flag::new("discovery-srv-name", Kind::Text, "service name to query when using DNS discovery"),
];

/// The credentials with which the client authenticates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// No credentials.
    Anonymous,
    /// With a token that was made elsewhere.
    Token(String),
    /// By a login with name and password.
    Login { name: String, password: String },
}

/// The global flags, read and checked.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub endpoints: Vec<String>,
    pub format: Format,
    pub(crate) hex: bool,
    /// The release of etcdctl whose output is printed.
    pub(crate) release: Release,
    pub(crate) dial_timeout: Duration,
    pub(crate) command_timeout: Duration,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) request_bytes_max: usize,
    pub(crate) receive_bytes_max: usize,
    /// The TLS settings for endpoints whose scheme does not decide, or `None` for plain text.
    pub tls: Option<Tls>,
    pub(crate) identity: Identity,
    /// Whether to suppress the messages about failed connections.
    pub(crate) is_quiet: bool,
    /// Whether the program runs as `quorate ctl` and not as etcdctl. It then explains a failed connection in a plain
    /// sentence instead of etcdctl's log line, and its watches request progress notifications.
    pub(crate) is_quorate_ctl: bool,
    /// Whether a command fails early if connections are refused. This holds if the user gave no timeout.
    pub(crate) fails_fast: bool,
    /// Whether the command runs until it is stopped, as `watch` and `lock` do, and so outlasts any outage.
    pub(crate) is_long_running: bool,
}

/// The environment, terminal and DNS that reading the flags needs. Tests replace them.
pub(crate) struct Environment<'a> {
    /// A variable's value.
    pub variable: &'a dyn Fn(&str) -> Option<String>,
    /// Shows a prompt, and reads a password.
    pub prompt: &'a dyn Fn(&str) -> Result<String, Failure>,
    /// The endpoints that a domain lists.
    pub(crate) discover: &'a dyn Fn(&Discovery) -> Result<Vec<String>, String>,
}

impl Settings {
    /// Reads the global flags. A flag that is not given takes its value from its environment variable.
    ///
    /// # Errors
    /// A flag given twice (as flag and variable), an unknown output form, half a key pair, an unreadable file, a domain
    /// without records.
    pub(crate) fn read(values: &mut Values, environment: &Environment<'_>) -> Result<Self, Failure> {
        add_environment(values, environment.variable)?;
        if values.is_set("debug") {
            print_debug_flags(values);
        }
        let endpoints = endpoints(values, environment.discover)?;
        let files = tls_files(values)?;
        let secret = (values.text("user"), values.text("password"));
        let identity = match values.text("auth-jwt-token") {
            "" => identity(secret.0, secret.1, || (environment.prompt)("Password: "))?,
            token => Identity::Token(token.to_owned()),
        };
        let format = Format::read(values.text("write-out"))?;
        let tls = tls(&files, values.is_set("insecure-transport"))?;
        let or = |value: i64, default: usize| usize::try_from(value).ok().filter(|value| *value > 0).unwrap_or(default);
        Ok(Self {
            endpoints,
            format,
            hex: values.is_set("hex"),
            release: release::selected(&values.program)?,
            dial_timeout: values.duration("dial-timeout"),
            command_timeout: values.duration("command-timeout"),
            keepalive_time: values.duration("keepalive-time"),
            keepalive_timeout: values.duration("keepalive-timeout"),
            request_bytes_max: or(values.int("max-request-bytes"), REQUEST_BYTES_DEFAULT),
            receive_bytes_max: or(values.int("max-recv-bytes"), RECEIVE_BYTES_DEFAULT),
            tls,
            identity,
            is_quiet: false,
            is_quorate_ctl: false,
            fails_fast: false,
            is_long_running: false,
        })
    }

    /// Returns for how long a call without a deadline tries to connect, is retried, or waits for a server that does not respond.
    pub(crate) fn retry_timeout(&self) -> Duration {
        self.command_timeout.max(self.dial_timeout)
    }

    /// Returns [`Self::retry_timeout`], or `None` for a command that outlasts any outage.
    pub(crate) fn outage_limit(&self) -> Option<Duration> {
        (!self.is_long_running).then(|| self.retry_timeout())
    }

    /// The same settings for another cluster.
    pub(crate) fn of_cluster(&self, endpoints: Vec<String>, tls: Option<Tls>, identity: Identity) -> Self {
        Self { endpoints, tls, identity, ..self.clone() }
    }

    /// Returns the settings without messages about failed connections, for a command that polls and reports changes
    /// itself.
    pub(crate) fn quiet(&self) -> Self {
        Self { is_quiet: true, ..self.clone() }
    }
}

fn variable(flag: &Flag) -> String {
    format!("{VARIABLE_PREFIX}{}", flag.name.replace('-', "_").to_uppercase())
}

/// Variables of single commands, and the one that older releases chose the API by.
const OTHER_VARIABLES: [&str; 3] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END", "ETCDCTL_API"];

/// Returns whether a variable has the prefix for flags, but matches no flag.
pub(crate) fn is_unknown_variable(name: &str, flags: &[&Flag]) -> bool {
    name.starts_with(VARIABLE_PREFIX)
        && !OTHER_VARIABLES.contains(&name)
        && !flags.iter().any(|flag| variable(flag) == name)
}

fn add_environment(values: &mut Values, environment: &dyn Fn(&str) -> Option<String>) -> Result<(), Failure> {
    for flag in values.inherited.clone() {
        let variable = variable(flag);
        let Some(value) = environment(&variable) else { continue };
        if values.is_given(flag.name) {
            let message = format!(
                "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                 environment variable or disable flag)): {variable}"
            );
            return Err(Failure::failed(message));
        }
        if !value.is_empty() {
            values.set_from_environment(flag, &value);
        }
    }
    Ok(())
}

/// Prints every setting to standard error, for `--debug`.
fn print_debug_flags(values: &Values) {
    let mut flags = values.inherited.clone();
    flags.sort_by_key(|flag| flag.name);
    for flag in flags {
        // Each value is normalized as etcdctl prints it.
        let value = match flag.kind {
            Kind::Texts => format!("[{}]", values.list(flag.name).join(",")),
            Kind::Bool => values.is_set(flag.name).to_string(),
            Kind::Int => values.int(flag.name).to_string(),
            Kind::Duration => {
                let text = values.text(flag.name);
                // A negative duration counts as zero, but is printed with its sign.
                let (sign, amount) = text.strip_prefix('-').map_or(("", text), |amount| ("-", amount));
                format!("{sign}{}", parse_duration(amount).map(duration_text).unwrap_or_default())
            }
            Kind::Uint | Kind::Uint32 | Kind::Text => shown_value(flag.name, values.text(flag.name)).into_owned(),
        };
        eprintln!("{}={value}", variable(flag));
    }
}

/// The endpoints of the flag, or those that a domain lists.
fn endpoints(
    values: &Values,
    discover: &dyn Fn(&Discovery) -> Result<Vec<String>, String>,
) -> Result<Vec<String>, Failure> {
    let typed = || values.list("endpoints").iter().map(|endpoint| endpoint.trim().to_owned()).collect();
    let domain = values.text("discovery-srv");
    if domain.is_empty() {
        return Ok(typed());
    }
    let service_name = values.text("discovery-srv-name").to_owned();
    let mut found = discover(&Discovery { domain: domain.to_owned(), service_name }).map_err(Failure::failed)?;
    if !values.is_set("insecure-discovery") {
        drop_insecure(&mut found);
    }
    Ok(if found.is_empty() { typed() } else { found })
}

fn tls_files(values: &Values) -> Result<TlsFiles, Failure> {
    let file = |name: &str| match values.text(name) {
        "" if values.is_given(name) => Err(Failure::arguments(format!("empty string is passed to --{name} option"))),
        path => Ok(path.to_owned()),
    };
    let is_verified = !values.is_set("insecure-skip-tls-verify");
    // With insecure discovery, the domain is not used as the TLS server name either.
    let server_name = if values.is_set("insecure-discovery") { "" } else { values.text("discovery-srv") };
    Ok(TlsFiles {
        cert: file("cert")?,
        key: file("key")?,
        cacert: file("cacert")?,
        server_name: server_name.to_owned(),
        verification: if is_verified { Verification::Required } else { Verification::Skipped },
    })
}

/// Returns the TLS settings, or `None` if no flag asks for TLS. `is_plain` is the value of `--insecure-transport`.
///
/// # Errors
/// As [`Tls::read`].
pub(crate) fn tls(files: &TlsFiles, is_plain: bool) -> Result<Option<Tls>, Failure> {
    let is_wanted = files.are_given() || !is_plain;
    is_wanted.then(|| Tls::read(files).map_err(Failure::arguments)).transpose()
}

/// Builds the credentials from a user's name and password, and prompts for a password that is not given. If either is
/// empty, the client does not log in, like etcd's.
///
/// # Errors
/// The password cannot be read.
pub(crate) fn identity(
    user: &str,
    password: &str,
    prompt: impl FnOnce() -> Result<String, Failure>,
) -> Result<Identity, Failure> {
    let (name, password) = match user.split_once(':') {
        _ if user.is_empty() => return Ok(Identity::Anonymous),
        _ if !password.is_empty() => (user, password.to_owned()),
        Some((name, password)) => (name, password.to_owned()),
        None => (user, prompt()?),
    };
    if name.is_empty() || password.is_empty() {
        return Ok(Identity::Anonymous);
    }
    Ok(Identity::Login { name: name.to_owned(), password })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn read(line: &str, variables: &[(&str, &str)]) -> Result<Settings, Failure> {
        let flags: Vec<&'static Flag> = FLAGS.iter().collect();
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let mut values = Values::read(&flags, &arguments).expect("readable flags");
        values.inherited = flags;
        let variable =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        let discover = |discovery: &Discovery| match discovery.domain.as_str() {
            "example.com" => Ok(vec!["https://m1.example.com.:1".to_owned(), "http://m1.example.com.:2".to_owned()]),
            "plain.example.com" => Ok(vec!["http://m1.example.com.:2".to_owned()]),
            domain => Err(format!("lookup {domain}")),
        };
        let prompt = |_: &str| Ok("asked".to_owned());
        Settings::read(&mut values, &Environment { variable: &variable, prompt: &prompt, discover: &discover })
    }

    #[test]
    fn variables_stand_in_for_flags() {
        let settings = read("", &[("ETCDCTL_ENDPOINTS", "a,b"), ("ETCDCTL_WRITE_OUT", "json"), ("ETCDCTL_HEX", "zz")]);
        let settings = settings.expect("valid");
        assert_eq!(
            (settings.endpoints, settings.format, settings.hex),
            (vec!["a".into(), "b".into()], Format::Json, false)
        );
        let error = read("--endpoints x", &[("ETCDCTL_ENDPOINTS", "a")]).expect_err("conflict");
        assert_eq!(error.code, 1);
        let start = "conflicting environment variable is shadowed by corresponding command-line flag";
        assert!(error.message.starts_with(start) && error.message.ends_with("ETCDCTL_ENDPOINTS"), "{}", error.message);
        assert!(read("--endpoints x", &[("ETCDCTL_ENDPOINTS", "")]).is_err());
        let settings = read("", &[("ETCDCTL_COMMAND_TIMEOUT", "bogus")]).expect("valid");
        assert_eq!(settings.command_timeout, Duration::from_secs(5));
    }

    #[test]
    fn variables_that_are_no_flags() {
        let flags: Vec<&Flag> = FLAGS.iter().collect();
        assert!(is_unknown_variable("ETCDCTL_ENDPOINT", &flags));
        for known in ["ETCDCTL_ENDPOINTS", "ETCDCTL_WATCH_KEY", "ETCDCTL_API", "ETCD_NAME"] {
            assert!(!is_unknown_variable(known, &flags), "{known}");
        }
    }

    #[test]
    fn identities() {
        let identity = |line| read(line, &[]).expect("valid").identity;
        let login =
            |name: &str, password: &str| Identity::Login { name: name.to_owned(), password: password.to_owned() };
        assert_eq!(identity(""), Identity::Anonymous);
        assert_eq!(identity("--password x"), Identity::Anonymous);
        assert_eq!(identity("--user :x"), Identity::Anonymous);
        assert_eq!(identity("--user root:a:b"), login("root", "a:b"));
        assert_eq!(identity("--user root:"), Identity::Anonymous);
        assert_eq!(identity("--user root:a --password x"), login("root:a", "x"));
        assert_eq!(identity("--user root --password x"), login("root", "x"));
        assert_eq!(identity("--user root"), login("root", "asked"));
        assert_eq!(identity("--user root:a --auth-jwt-token t"), Identity::Token("t".to_owned()));
    }

    #[test]
    fn half_a_key_pair_is_refused() {
        let failure = read("--cert /nosuch", &[]).expect_err("no key");
        assert_eq!(failure, Failure::arguments("KeyFile and CertFile must both be present[key: , cert: /nosuch]"));
        let failure = read("--cacert /nosuch", &[]).expect_err("no file");
        assert_eq!(failure, Failure::arguments("open /nosuch: no such file or directory"));
        let failure = read("--cacert=", &[]).expect_err("no name");
        assert_eq!(failure, Failure::arguments("empty string is passed to --cacert option"));
        assert_eq!(read("-w bogus", &[]).expect_err("no form").code, 4);
    }

    #[test]
    fn a_domain_lists_endpoints() {
        let endpoints = |line| read(line, &[]).map(|settings| settings.endpoints);
        let both = vec!["https://m1.example.com.:1".to_owned(), "http://m1.example.com.:2".to_owned()];
        assert_eq!(endpoints("-d example.com --endpoints x"), Ok(both.clone()));
        assert_eq!(endpoints("-d example.com --insecure-discovery=false"), Ok(both[..1].to_vec()));
        let typed = endpoints("-d plain.example.com --insecure-discovery=false --endpoints x");
        assert_eq!(typed, Ok(vec!["x".to_owned()]));
        assert_eq!(endpoints("-d nosuch"), Err(Failure::new(1, "lookup nosuch")));
    }

    #[test]
    fn tls_is_spoken_if_anything_is_said_of_it() {
        let is_protected = |line| read(line, &[]).expect("readable").tls.is_some();
        assert!(!is_protected(""));
        assert!(is_protected("--insecure-transport=false"));
        assert!(is_protected("--insecure-skip-tls-verify"));
        assert!(is_protected("-d example.com --insecure-discovery=false"));
    }
}
