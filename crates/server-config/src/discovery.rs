//! How the first members find each other: the flags about discovery, and every rule between them.

use super::given::Lookup;
use quorate_go_compat::urls::{Address, parse_endpoint};
use quorate_net::tls::TlsSettings;
use std::fmt;
use std::time::Duration;

/// How a member without data learns of the first members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// By `--initial-cluster`.
    Listed,
    /// `--discovery`: they tell each other at this URL of a v2 store.
    Service(String),
    /// `--discovery-token` and `--discovery-endpoints`: they tell each other in a v3 store.
    Registry(Box<RegistrySettings>),
    /// `--discovery-srv` and `--discovery-srv-name`.
    Dns {
        /// Whose records count.
        domain: String,
        /// What follows the service's usual name; empty: nothing.
        service_name: String,
    },
}

/// A store with the v3 API at which the first members meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistrySettings {
    /// `--discovery-token`: what tells this cluster from others there.
    pub token: String,
    /// `--discovery-endpoints`.
    pub endpoints: Vec<Address>,
    /// `--discovery-dial-timeout`.
    pub dial_timeout: Duration,
    /// `--discovery-request-timeout`.
    pub request_timeout: Duration,
    /// `--discovery-keepalive-time` and `-timeout`; none: no pings.
    pub keep_alive: Option<(Duration, Duration)>,
    /// Certificates and CAs.
    pub tls: TlsSettings,
    /// Who this member is there.
    pub user: Option<(String, Password)>,
    /// The token of such a user, where nobody has to log in.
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

/// There is one way to find the others.
pub(super) fn finding(given: &Lookup<'_>) -> Result<Finding, String> {
    let (service, domain) = (given.text("discovery"), given.text("discovery-srv"));
    let (token, endpoints) = (given.text("discovery-token"), given.text("discovery-endpoints"));
    let ways = [given.is_given("initial-cluster"), !service.is_empty(), !domain.is_empty(), !endpoints.is_empty()];
    if ways.into_iter().filter(|way| *way).count() > 1 {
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
        ("", "", "") => Finding::Listed,
        ("", "", endpoints) => Finding::Registry(Box::new(registry(given, token, endpoints)?)),
        ("", domain, _) => {
            Finding::Dns { domain: domain.to_owned(), service_name: given.text("discovery-srv-name").to_owned() }
        }
        (service, ..) => Finding::Service(service.to_owned()),
    })
}

fn registry(given: &Lookup<'_>, token: &str, endpoints: &str) -> Result<RegistrySettings, String> {
    let tls = TlsSettings {
        cert_file: given.optional("discovery-cert"),
        key_file: given.optional("discovery-key"),
        trusted_ca_file: given.optional("discovery-cacert"),
        trusts_everybody: given.switch("discovery-insecure-skip-tls-verify"),
        server_name: given.optional("discovery-server-name"),
        ..TlsSettings::default()
    };
    // As in etcd's clients: whatever is said about TLS asks for it, where an endpoint itself leaves it open.
    let is_encrypted = tls != TlsSettings::default() || !given.switch("discovery-insecure-transport");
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
        return Err(format!("--discovery-token: {token:?} is no part of a key's path"));
    }
    let or_seconds = |name, seconds| given.above_zero(name).unwrap_or(Duration::from_secs(seconds));
    let keep_alive = given.above_zero("discovery-keepalive-time");
    Ok(RegistrySettings {
        token: token.to_owned(),
        endpoints: addresses,
        dial_timeout: or_seconds("discovery-dial-timeout", 2),
        request_timeout: or_seconds("discovery-request-timeout", 5),
        keep_alive: keep_alive
            .map(|interval| (interval.max(Duration::from_secs(1)), or_seconds("discovery-keepalive-timeout", 6))),
        tls,
        user: user(given.text("discovery-user"), given.text("discovery-password"))?,
        auth_token: given.optional("discovery-auth-token").map(Password),
    })
}

/// The password stands in one of two places. Half of what proves who one is would be taken for nobody.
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

    fn read(arguments: &[&str]) -> Result<Finding, String> {
        let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
        match parse(&arguments, &[]) {
            Ok(Parsed::Run(config)) => Ok(config.cluster.finding),
            Err(ConfigError::Settings(reason)) => Err(reason),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_registry_is_described_as_to_etcds_clients() {
        let given = ["--discovery-token=t", "--discovery-endpoints=a:1,http://b:2,a:1"];
        let Ok(Finding::Registry(plain)) = read(&given) else { panic!("good settings") };
        let urls = |registry: &RegistrySettings| -> Vec<String> {
            registry.endpoints.iter().map(Address::to_string).collect()
        };
        assert_eq!(urls(&plain), ["http://a:1", "http://b:2"]);
        assert_eq!((plain.dial_timeout, plain.request_timeout), (Duration::from_secs(2), Duration::from_secs(5)));
        assert_eq!(plain.user, None);
        for flag in
            ["--discovery-insecure-skip-tls-verify", "--discovery-cacert=x", "--discovery-insecure-transport=false"]
        {
            let Ok(Finding::Registry(encrypted)) = read(&[&given[..], &[flag]].concat()) else { panic!("{flag}") };
            assert_eq!(urls(&encrypted), ["https://a:1", "http://b:2"], "{flag}");
        }
        let user = |flags: &[&str]| match read(&[&given[..], flags].concat()) {
            Ok(Finding::Registry(registry)) => Ok(registry.user.map(|(name, password)| (name, password.0))),
            other => Err(other),
        };
        let expected = Some(("u".to_owned(), "p:q".to_owned()));
        assert_eq!(user(&["--discovery-user=u:p:q"]), Ok(expected.clone()));
        assert_eq!(user(&["--discovery-user=u", "--discovery-password=p:q"]), Ok(expected));
        assert_eq!(format!("{:?}", Password("secret".to_owned())), "***");
    }

    #[test]
    fn settings_that_lead_nowhere_are_explained() {
        for (arguments, said) in [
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
            assert!(reason.contains(said), "{arguments:?}: {reason}");
        }
    }
}
