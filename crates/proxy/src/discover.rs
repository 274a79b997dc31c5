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

/// The timeout for an endpoint's TLS handshake, including the connect.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An endpoint from a domain's SRV records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Discovered {
    pub(super) is_encrypted: bool,
    /// The record, whose target has no trailing dot.
    pub(super) record: Srv,
}

impl Discovered {
    pub(super) fn address(&self) -> Address {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        Address { scheme: scheme.to_owned(), host: self.record.target.clone(), port: self.record.port }
    }
}

/// Returns the endpoints of `--discovery-srv`, those with TLS first. The list is empty if the flag is not set or no endpoint
/// can be verified. Fails if the lookups find no record. `ca_flag` names the flag with the CA of the endpoints' certificates.
pub(super) async fn discover(flags: &Values, ca_flag: &str) -> Result<Vec<Discovered>, String> {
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
    tracing::info!("srv-server" = domain, endpoints = address_list(&found), "discovered cluster from SRV");

    if flags.is_set("insecure-discovery") {
        return Ok(found);
    }

    let ca_file = Some(flags.text(ca_flag)).filter(|path| !path.is_empty());
    let settings = TlsSettings { trusted_ca_file: ca_file.map(Into::into), ..TlsSettings::default() };
    let dialer = TlsDialer::new(&settings, Protocol::Http1).map_err(|error| error.to_string())?;
    let mut trusted = Vec::new();
    for discovered in found {
        match verify(&discovered, domain, &dialer).await {
            Ok(()) => trusted.push(discovered),
            Err(error) => {
                let endpoint = discovered.address().to_string();
                tracing::warn!(
                    endpoint,
                    error,
                    "a discovered endpoint is not used; --insecure-discovery takes it as it is"
                );
            }
        }
    }
    tracing::info!(
        "srv-server" = domain,
        endpoints = address_list(&trusted),
        "using validated discovered SRV endpoints"
    );
    Ok(trusted)
}

fn address_list(found: &[Discovered]) -> String {
    found.iter().map(|discovered| discovered.address().to_string()).collect::<Vec<_>>().join(",")
}

async fn verify(discovered: &Discovered, domain: &str, dialer: &TlsDialer) -> Result<(), String> {
    let address = discovered.address();
    if !discovered.is_encrypted {
        return Err("it is insecure: its record is one of connections without TLS".to_owned());
    }
    let handshake = async {
        let (socket, _) = connect(std::slice::from_ref(&address)).await.map_err(|error| error.to_string())?;
        dialer.connect(socket, domain).await.map_err(|error| handshake_text(&error))
    };
    timeout(TIMEOUT, handshake).await.map_err(|_| "i/o timeout".to_owned())?.map(drop)
}
