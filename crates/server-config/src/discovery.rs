//! The discovery flags, with which the initial members find each other, and the rules between these flags.

use super::flag_values::FlagValues;
use quorate_go_compat::urls::{Address, parse_endpoint};
use quorate_net::tls::TlsSettings;
use std::fmt;
use std::time::Duration;

/// How a member without data finds the initial members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiscoveryMethod {
    /// `--initial-cluster` lists the members.
    Static,
    /// `--discovery`: the members register at this URL of a v2 store.
    Service(String),
    /// `--discovery-token` and `--discovery-endpoints`: the members register in a v3 store.
    Registry(Box<RegistrySettings>),
    /// `--discovery-srv` and `--discovery-srv-name`.
    Dns {
        /// The domain of the SRV records.
        domain: String,
        /// The suffix of the SRV service name, which may be empty.
        service_name: String,
    },
}

/// The settings for a discovery service with the v3 API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistrySettings {
    /// `--discovery-token`, which distinguishes this cluster from others at the service.
    pub token: String,
    /// `--discovery-endpoints`.
    pub endpoints: Vec<Address>,
    /// `--discovery-dial-timeout`.
    pub dial_timeout: Duration,
    /// `--discovery-request-timeout`.
    pub request_timeout: Duration,
    /// `--discovery-keepalive-time` and `--discovery-keepalive-timeout`. `None` disables pings.
    pub keep_alive: Option<(Duration, Duration)>,
    /// Certificates and CAs.
    pub tls: TlsSettings,
    /// The user name and password for the service.
    pub user: Option<(String, Password)>,
    /// An auth token for the service, which makes a login unnecessary.
    pub auth_token: Option<Password>,
}

/// A secret, which must not appear in a log.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("***")
    }
}

/// Returns the discovery method. Fails if the flags select more than one.
pub(super) fn resolve(flags: &FlagValues<'_>) -> Result<DiscoveryMethod, String> {
    let (service, domain) = (flags.text("discovery"), flags.text("discovery-srv"));
    let (token, endpoints) = (flags.text("discovery-token"), flags.text("discovery-endpoints"));
    let methods = [flags.is_set("initial-cluster"), !service.is_empty(), !domain.is_empty(), !endpoints.is_empty()];
    if methods.into_iter().filter(|is_selected| *is_selected).count() > 1 {
        let other = if service.is_empty() { "discovery-endpoints" } else { "discovery" };
        return Err(format!(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"{other}\" or \
             \"discovery-srv\""
        ));
    }
    if token.is_empty() != endpoints.is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
    }
    Ok(match (service, domain, endpoints) {
        ("", "", "") => DiscoveryMethod::Static,
        ("", "", endpoints) => DiscoveryMethod::Registry(Box::new(registry(flags, token, endpoints)?)),
        ("", domain, _) => DiscoveryMethod::Dns {
            domain: domain.to_owned(),
            service_name: flags.text("discovery-srv-name").to_owned(),
        },
        (service, ..) => DiscoveryMethod::Service(service.to_owned()),
    })
}

fn registry(flags: &FlagValues<'_>, token: &str, endpoints: &str) -> Result<RegistrySettings, String> {
    let tls = TlsSettings {
        cert_file: flags.optional("discovery-cert"),
        key_file: flags.optional("discovery-key"),
        trusted_ca_file: flags.optional("discovery-cacert"),
        insecure_skip_verify: flags.boolean("discovery-insecure-skip-tls-verify"),
        server_name: flags.optional("discovery-server-name"),
        ..TlsSettings::default()
    };
    // As in etcd's clients, any TLS setting enables TLS for the endpoints that have no scheme.
    let is_encrypted = tls != TlsSettings::default() || !flags.boolean("discovery-insecure-transport");

    let mut addresses = Vec::new();
    for endpoint in endpoints.split(',') {
        if endpoint.trim().is_empty() {
            return Err("--discovery-endpoints must not contain empty endpoints".to_owned());
        }
        let address = parse_endpoint(endpoint, is_encrypted);
        let address = address.map_err(|reason| format!("--discovery-endpoints: {endpoint:?}: {reason}"))?;
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }

    if token.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err("--discovery-token is no part of a key's path".to_owned());
    }
    let or_seconds = |name, seconds| flags.positive_duration(name).unwrap_or(Duration::from_secs(seconds));
    let keep_alive = flags.positive_duration("discovery-keepalive-time");
    Ok(RegistrySettings {
        token: token.to_owned(),
        endpoints: addresses,
        dial_timeout: or_seconds("discovery-dial-timeout", 2),
        request_timeout: or_seconds("discovery-request-timeout", 5),
        keep_alive: keep_alive
            .map(|interval| (interval.max(Duration::from_secs(1)), or_seconds("discovery-keepalive-timeout", 6))),
        tls,
        user: user(flags.text("discovery-user"), flags.text("discovery-password"))?,
        auth_token: flags.optional("discovery-auth-token").map(Password),
    })
}

/// The password is either in `NAME:PASSWORD` or in its own flag. A name or a password alone is refused, because the member
/// would silently connect as anonymous.
fn user(name: &str, password: &str) -> Result<Option<(String, Password)>, String> {
    let (name, password) = match (name.split_once(':'), password) {
        (Some((name, password)), "") => (name, password),
        _ => (name, password),
    };
    match (name, password) {
        ("", "") => Ok(None),
        ("", _) => Err("--discovery-password is set without --discovery-user".to_owned()),
        (_, "") => Err("--discovery-user needs a password: NAME:PASSWORD, or --discovery-password".to_owned()),
        (name, password) => Ok(Some((name.to_owned(), Password(password.to_owned())))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigError, Parsed, parse};

    fn read(arguments: &[&str]) -> Result<DiscoveryMethod, String> {
        let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
        match parse(&arguments, &[]) {
            Ok(Parsed::Run(config)) => Ok(config.cluster.discovery),
            Err(ConfigError::Settings(reason)) => Err(reason),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_registry_is_described_as_to_etcds_clients() {
        let flags = ["--discovery-token=t", "--discovery-endpoints=a:1,http://b:2,a:1"];
        let Ok(DiscoveryMethod::Registry(plain)) = read(&flags) else { panic!("good settings") };
        let urls = |registry: &RegistrySettings| -> Vec<String> {
            registry.endpoints.iter().map(Address::to_string).collect()
        };
        assert_eq!(urls(&plain), ["http://a:1", "http://b:2"]);
        assert_eq!((plain.dial_timeout, plain.request_timeout), (Duration::from_secs(2), Duration::from_secs(5)));
        assert_eq!(plain.user, None);
        for flag in
            ["--discovery-insecure-skip-tls-verify", "--discovery-cacert=x", "--discovery-insecure-transport=false"]
        {
            let Ok(DiscoveryMethod::Registry(encrypted)) = read(&[&flags[..], &[flag]].concat()) else {
                panic!("{flag}")
            };
            assert_eq!(urls(&encrypted), ["https://a:1", "http://b:2"], "{flag}");
        }
        let user = |extra: &[&str]| match read(&[&flags[..], extra].concat()) {
            Ok(DiscoveryMethod::Registry(registry)) => Ok(registry.user.map(|(name, password)| (name, password.0))),
            other => Err(other),
        };
        let expected = Some(("u".to_owned(), "p:q".to_owned()));
        assert_eq!(user(&["--discovery-user=u:p:q"]), Ok(expected.clone()));
        assert_eq!(user(&["--discovery-user=u", "--discovery-password=p:q"]), Ok(expected));
        assert_eq!(format!("{:?}", Password("secret".to_owned())), "***");
    }

    #[test]
    fn invalid_discovery_flags_are_explained() {
        for (arguments, expected) in [
            (&["--discovery-token=t"][..], "both --discovery-token and --discovery-endpoints must be set"),
            (&["--discovery-endpoints=a:1"], "both --discovery-token and --discovery-endpoints must be set"),
            (&["--discovery-token=t", "--discovery-endpoints=a:1,"], "must not contain empty endpoints"),
            (&["--discovery-token=t", "--discovery-endpoints=a"], "--discovery-endpoints: \"a\": "),
            (&["--discovery-token=a//b", "--discovery-endpoints=a:1"], "is no part of a key's path"),
            (&["--discovery-token=t", "--discovery-endpoints=a:1", "--discovery-user=u"], "needs a password"),
            (
                &["--discovery-token=t", "--discovery-endpoints=a:1", "--discovery-password=u"],
                "without --discovery-user",
            ),
            (&["--discovery-token=t", "--discovery-endpoints=a:1", "--discovery-srv=b"], "multiple discovery"),
        ] {
            let reason = read(arguments).expect_err("refused");
            assert!(reason.contains(expected), "{arguments:?}: {reason}");
        }
    }
}
