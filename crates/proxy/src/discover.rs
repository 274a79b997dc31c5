//! `--discovery-srv` of the proxies: looks up the endpoints in a domain's SRV records.
//!
//! Without `--insecure-discovery`, an endpoint is used only if it presents a certificate for the domain, so forged records
//! have no effect.

use quorate_dns::Srv;
use quorate_go_compat::flags::Values;
use quorate_go_compat::urls::Address;
use quorate_net::client::connect::connect;
use quorate_net::tls::{Protocol, TlsDialer, TlsSettings, handshake_text};
use std::time::Duration;
use tokio::time::timeout;

/// How long an endpoint may take to show its certificate.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An endpoint of a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Discovered {
    pub(super) is_encrypted: bool,
    /// Its target has no dot at the end.
    pub(super) record: Srv,
}

impl Discovered {
    pub(super) fn address(&self) -> Address {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        Address { scheme: scheme.to_owned(), host: self.record.target.clone(), port: self.record.port }
    }
}

/// The endpoints that the flags ask for, protected ones first; none where no domain is given, or nobody can be trusted. The
/// error says why the name servers know nothing. `authority_flag` names who signs the endpoints' certificates.
pub(super) async fn discover(flags: &Values, authority_flag: &str) -> Result<Vec<Discovered>, String> {
    let domain = flags.text("discovery-srv");
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let suffix = match flags.text("discovery-srv-name") {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    for (service, is_encrypted) in [("etcd-client-ssl", true), ("etcd-client", false)] {
        match quorate_dns::look_up(&format!("_{service}{suffix}._tcp.{domain}")) {
            Ok(records) => found.extend(records.into_iter().map(|mut record| {
                record.target.truncate(record.target.trim_end_matches('.').len());
                Discovered { is_encrypted, record }
            })),
            Err(error) => errors.push(error),
        }
    }
    if found.is_empty() {
        return Err(format!("dns lookup errors: {}", errors.join(" and ")));
    }
    tracing::info!("srv-server" = domain, endpoints = listed(&found), "discovered cluster from SRV");
    if flags.is_set("insecure-discovery") {
        return Ok(found);
    }
    let authority = Some(flags.text(authority_flag)).filter(|path| !path.is_empty());
    let settings = TlsSettings { trusted_ca_file: authority.map(Into::into), ..TlsSettings::default() };
    let dialer = TlsDialer::new(&settings, Protocol::Http1).map_err(|error| error.to_string())?;
    let mut trusted = Vec::new();
    for one in found {
        match verify(&one, domain, &dialer).await {
            Ok(()) => trusted.push(one),
            Err(error) => {
                let endpoint = one.address().to_string();
                tracing::warn!(
                    endpoint,
                    error,
                    "a discovered endpoint is not used; --insecure-discovery takes it as it is"
                );
            }
        }
    }
    tracing::info!("srv-server" = domain, endpoints = listed(&trusted), "using validated discovered SRV endpoints");
    Ok(trusted)
}

fn listed(found: &[Discovered]) -> String {
    found.iter().map(|one| one.address().to_string()).collect::<Vec<_>>().join(",")
}

async fn verify(one: &Discovered, domain: &str, dialer: &TlsDialer) -> Result<(), String> {
    let address = one.address();
    if !one.is_encrypted {
        return Err("it is insecure: its record is one of connections without TLS".to_owned());
    }
    let shaking = async {
        let (socket, _) = connect(std::slice::from_ref(&address)).await.map_err(|error| error.to_string())?;
        dialer.connect(socket, domain).await.map_err(|error| handshake_text(&error))
    };
    timeout(TIMEOUT, shaking).await.map_err(|_| "i/o timeout".to_owned())?.map(drop)
}
