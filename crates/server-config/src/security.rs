//! The flags about TLS, and every rule between them.

use super::enforced::{self, CLIENT_CHECKS, PEER_CHECKS, first_given};
use super::flag_values::{FlagValues, Note};
use quorate_go_compat::urls::Address;
use quorate_net::tls::{GeneratedCertificate, TlsSettings, check_suite_names};
use std::path::Path;

/// A longer validity is refused, because some clients could not parse the expiry date.
const VALIDITY_YEARS_MAX: u64 = 200;

/// The listen addresses, by their purpose.
pub(super) struct ListenAddresses<'a> {
    pub(super) client: &'a [Address],
    pub(super) peer: &'a [Address],
    pub(super) metrics: &'a [Address],
}

/// Returns the TLS settings for clients and for peers.
pub(super) fn resolve(
    flags: &FlagValues<'_>,
    data_dir: &Path,
    listening: &ListenAddresses<'_>,
    notes: &mut Vec<Note>,
) -> Result<(TlsSettings, TlsSettings), String> {
    let [min, max, suites] = ["tls-min-version", "tls-max-version", "cipher-suites"].map(|name| flags.text(name));
    let common = TlsSettings::of_protocol(min, max, suites)?;
    for name in check_suite_names(&common.cipher_suites)? {
        let text = "this cipher suite has no forward secrecy or no authenticated encryption, and is not offered";
        notes.push(Note::warning(text, format!("--cipher-suites {name}")));
    }

    let client = TlsSettings {
        cert_file: flags.optional("cert-file"),
        key_file: flags.optional("key-file"),
        client_cert_file: flags.optional("client-cert-file"),
        client_key_file: flags.optional("client-key-file"),
        client_cert_auth: flags.boolean("client-cert-auth"),
        trusted_ca_file: flags.optional("trusted-ca-file"),
        crl_file: flags.optional("client-crl-file"),
        allowed_common_names: list(flags, "client-cert-allowed-cn"),
        allowed_hostnames: list(flags, "client-cert-allowed-hostname"),
        skip_client_san_verification: flags.boolean("client-skip-client-san-verification"),
        ..common.clone()
    };
    let peer = TlsSettings {
        cert_file: flags.optional("peer-cert-file"),
        key_file: flags.optional("peer-key-file"),
        client_cert_file: flags.optional("peer-client-cert-file"),
        client_key_file: flags.optional("peer-client-key-file"),
        client_cert_auth: flags.boolean("peer-client-cert-auth"),
        trusted_ca_file: flags.optional("peer-trusted-ca-file"),
        crl_file: flags.optional("peer-crl-file"),
        allowed_common_names: list(flags, "peer-cert-allowed-cn"),
        allowed_hostnames: list(flags, "peer-cert-allowed-hostname"),
        skip_client_san_verification: flags.boolean("peer-skip-client-san-verification"),
        ..common.clone()
    };

    let validity_years = flags.unsigned("self-signed-cert-validity");
    let mut apply_auto_tls = |settings: TlsSettings, side: Side<'_>| -> Result<TlsSettings, String> {
        if !flags.boolean(side.auto_flag) {
            return Ok(settings);
        }
        if !settings.is_empty() {
            let text = format!("ignoring {} auto TLS since certs given", side.name);
            notes.push(Note::warning(&text, format!("--{}", side.auto_flag)));
            return Ok(settings);
        }
        if let Some(flag) = first_given(flags, side.checks) {
            return Err(format!(
                "--{} checks no certificates, so --{flag} would have no effect. Give the member a certificate and a key \
                 instead, or remove --{flag}",
                side.auto_flag
            ));
        }
        generated(&common, data_dir, validity_years, &side)
    };
    let client = apply_auto_tls(
        client,
        Side { name: "client", auto_flag: "auto-tls", checks: &CLIENT_CHECKS, listening: listening.client },
    )?;
    let peer = apply_auto_tls(
        peer,
        Side { name: "peer", auto_flag: "peer-auto-tls", checks: &PEER_CHECKS, listening: listening.peer },
    )?;
    check_urls(&client, &peer, listening, notes)?;
    enforced::check_tls(flags, listening.client, listening.peer, listening.metrics)?;
    Ok((client, peer))
}

struct Side<'a> {
    name: &'static str,
    auto_flag: &'static str,
    checks: &'static [&'static str],
    listening: &'a [Address],
}

/// As in etcd, a self-signed certificate replaces all settings except the cipher suites and TLS versions.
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

/// Refuses a TLS URL without a certificate, and warns about each plaintext URL, in etcd's words.
fn check_urls(
    client: &TlsSettings,
    peer: &TlsSettings,
    listening: &ListenAddresses<'_>,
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
            "http" => warn_about_plaintext(peer, "scheme is HTTP", "--peer-client-cert-auth", address, notes),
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
            "http" | "unix" => {
                warn_about_plaintext(client, "scheme is http or unix", "--client-cert-auth", address, notes)
            }
            _ => {}
        }
    }
    Ok(())
}

fn warn_about_plaintext(settings: &TlsSettings, prefix: &str, flag: &str, address: &Address, notes: &mut Vec<Note>) {
    if !settings.is_empty() {
        let text = format!("{prefix} while key and cert files are present; ignoring key and cert files");
        notes.push(Note::warning(&text, address.to_string()));
    }
    if settings.client_cert_auth {
        let text = format!("{prefix} while {flag} is enabled; ignoring client cert auth for this URL");
        notes.push(Note::warning(&text, address.to_string()));
    }
}

fn list(flags: &FlagValues<'_>, name: &'static str) -> Vec<String> {
    flags.text(name).split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect()
}
