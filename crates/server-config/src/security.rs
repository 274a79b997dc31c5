//! The flags about TLS, and every rule between them.

use super::given::{Lookup, Note};
use quorate_go_compat::urls::Address;
use quorate_net::tls::{GeneratedCertificate, TlsSettings, check_suite_names};
use std::path::Path;

/// Longer validity is refused, years: it would be no date that every client reads.
const VALIDITY_YEARS_MAX: u64 = 200;

/// Addresses by what they are for.
pub(super) struct Listening<'a> {
    pub(super) client: &'a [Address],
    pub(super) peer: &'a [Address],
    pub(super) metrics: &'a [Address],
}

/// Settings for clients and for members.
pub(super) fn resolve(
    given: &Lookup<'_>,
    data_dir: &Path,
    listening: &Listening<'_>,
    notes: &mut Vec<Note>,
) -> Result<(TlsSettings, TlsSettings), String> {
    let [min, max, suites] = ["tls-min-version", "tls-max-version", "cipher-suites"].map(|name| given.text(name));
    let common = TlsSettings::of_protocol(min, max, suites)?;
    for name in check_suite_names(&common.cipher_suites)? {
        let text = "this cipher suite has no forward secrecy or no authenticated encryption, and is not offered";
        notes.push(Note::warning(text, format!("--cipher-suites {name}")));
    }
    let client = TlsSettings {
        cert_file: given.optional("cert-file"),
        key_file: given.optional("key-file"),
        client_cert_file: given.optional("client-cert-file"),
        client_key_file: given.optional("client-key-file"),
        client_cert_auth: given.switch("client-cert-auth"),
        trusted_ca_file: given.optional("trusted-ca-file"),
        crl_file: given.optional("client-crl-file"),
        allowed_common_names: list(given, "client-cert-allowed-cn"),
        allowed_hostnames: list(given, "client-cert-allowed-hostname"),
        skip_client_san_verification: given.switch("client-skip-client-san-verification"),
        ..common.clone()
    };
    let peer = TlsSettings {
        cert_file: given.optional("peer-cert-file"),
        key_file: given.optional("peer-key-file"),
        client_cert_file: given.optional("peer-client-cert-file"),
        client_key_file: given.optional("peer-client-key-file"),
        client_cert_auth: given.switch("peer-client-cert-auth"),
        trusted_ca_file: given.optional("peer-trusted-ca-file"),
        crl_file: given.optional("peer-crl-file"),
        allowed_common_names: list(given, "peer-cert-allowed-cn"),
        allowed_hostnames: list(given, "peer-cert-allowed-hostname"),
        skip_client_san_verification: given.switch("peer-skip-client-san-verification"),
        ..common.clone()
    };
    let has_allowed = !client.allowed_common_names.is_empty() || !client.allowed_hostnames.is_empty();
    if has_allowed && !client.asks_for_certificate() {
        let text = "clients are not asked for a certificate, so every client is let in: set --client-cert-auth or \
                    --trusted-ca-file to have its names checked";
        notes.push(Note::warning(text, "--client-cert-allowed-hostname".to_owned()));
    }
    let validity_years = given.unsigned("self-signed-cert-validity");
    let mut make_own = |settings: TlsSettings, side: Side<'_>| -> Result<TlsSettings, String> {
        if !given.switch(side.auto_flag) {
            return Ok(settings);
        }
        if !settings.is_empty() {
            let text = format!("ignoring {} auto TLS since certs given", side.name);
            notes.push(Note::warning(&text, format!("--{}", side.auto_flag)));
            return Ok(settings);
        }
        if settings != common {
            let text = "a self-made certificate is used without any check of the others' certificates: every other flag \
                        about them is ignored, as in etcd";
            notes.push(Note::warning(text, format!("--{}", side.auto_flag)));
        }
        generated(&common, data_dir, validity_years, &side)
    };
    let client = make_own(client, Side { name: "client", auto_flag: "auto-tls", listening: listening.client })?;
    let peer = make_own(peer, Side { name: "peer", auto_flag: "peer-auto-tls", listening: listening.peer })?;
    check_urls(&client, &peer, listening, notes)?;
    Ok((client, peer))
}

struct Side<'a> {
    name: &'static str,
    auto_flag: &'static str,
    listening: &'a [Address],
}

/// As in etcd, a self-made certificate replaces all settings but suites and versions.
fn generated(
    common: &TlsSettings,
    data_dir: &Path,
    validity_years: u64,
    side: &Side<'_>,
) -> Result<TlsSettings, String> {
    if validity_years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    if validity_years > VALIDITY_YEARS_MAX {
        return Err(format!(
            "--self-signed-cert-validity[{validity_years}] must be at most {VALIDITY_YEARS_MAX} years"
        ));
    }
    let mut hosts: Vec<String> = Vec::new();
    for address in side.listening {
        if !address.host.is_empty() && !hosts.contains(&address.host) {
            hosts.push(address.host.clone());
        }
    }
    let directory = std::path::absolute(data_dir.join("fixtures").join(side.name))
        .map_err(|error| format!("{}: {error}", data_dir.display()))?;
    let generated = GeneratedCertificate { directory, hosts, validity_years };
    Ok(TlsSettings { generated: Some(generated), ..common.clone() })
}

/// https needs a certificate; a certificate that no listener uses is worth a warning.
fn check_urls(
    client: &TlsSettings,
    peer: &TlsSettings,
    listening: &Listening<'_>,
    notes: &mut Vec<Note>,
) -> Result<(), String> {
    for address in listening.peer {
        match address.scheme.as_str() {
            "https" | "unixs" if peer.is_empty() => {
                return Err(format!(
                    "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
                    address.to_string().split_once("://").map_or("", |(_, rest)| rest)
                ));
            }
            "http" => warn_of_plain(peer, "scheme is HTTP", "--peer-client-cert-auth", address, notes),
            _ => {}
        }
    }
    if client.is_empty() && listening.metrics.iter().any(Address::is_encrypted) {
        return Err("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url".to_owned());
    }
    for address in listening.client {
        match address.scheme.as_str() {
            "https" | "unixs" if client.is_empty() => {
                return Err(format!(
                    "TLS key/cert (--cert-file, --key-file) must be provided for client url {address} with HTTPS scheme"
                ));
            }
            "http" | "unix" => warn_of_plain(client, "scheme is http or unix", "--client-cert-auth", address, notes),
            _ => {}
        }
    }
    Ok(())
}

fn warn_of_plain(settings: &TlsSettings, begin: &str, flag: &str, address: &Address, notes: &mut Vec<Note>) {
    if !settings.is_empty() {
        let text = format!("{begin} while key and cert files are present; ignoring key and cert files");
        notes.push(Note::warning(&text, address.to_string()));
    }
    if settings.client_cert_auth {
        let text = format!("{begin} while {flag} is enabled; ignoring client cert auth for this URL");
        notes.push(Note::warning(&text, address.to_string()));
    }
}

fn list(given: &Lookup<'_>, name: &'static str) -> Vec<String> {
    given.text(name).split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect()
}
