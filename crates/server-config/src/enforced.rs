//! Refuses a security setting that would have no effect.
//!
//! etcd logs a warning for each of these and starts, so its operator believes in a protection that is missing.

use super::flag_values::{FlagValues, Note, Values};
use super::table::{FLAGS, Flag, Kind, Section, find_setting};
use quorate_go_compat::parse_bool;
use quorate_go_compat::urls::Address;
use std::net::IpAddr;
use strsim::osa_distance;

pub(super) const UNKNOWN_KEY: &str = "unknown key in the configuration file";
pub(super) const UNKNOWN_VARIABLE: &str = "unrecognized environment variable";

/// The flags that restrict who may connect. The first two of each list make a listener ask for a certificate.
pub(super) const CLIENT_CHECKS: [&str; 5] = [
    "client-cert-auth",
    "trusted-ca-file",
    "client-crl-file",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
];
pub(super) const PEER_CHECKS: [&str; 5] = [
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

/// The flags that protect data, apart from those in the sections about security and authentication.
const OTHER_PROTECTIONS: [&str; 5] =
    ["enable-v2", "enable-grpc-gateway", "quorate-audit-log", "quorate-backup-key-file", "quorate-backup-to"];

/// The sections of the configuration file, each with a flag that it would set.
const SECTIONS: [(&str, &str); 2] =
    [("client-transport-security", "cert-file"), ("peer-transport-security", "peer-cert-file")];

/// The names that etcd 3.3 had for the CA files, each with today's name and with the certificate of that port.
const RENAMED: [(&str, &str, &str); 2] =
    [("ca-file", "trusted-ca-file", "cert-file"), ("peer-ca-file", "peer-trusted-ca-file", "peer-cert-file")];

const BCRYPT_COST_MAX: u64 = 31;

/// Returns the first of these flags that differs from its default.
pub(super) fn first_given(flags: &FlagValues<'_>, names: &[&'static str]) -> Option<&'static str> {
    names
        .iter()
        .copied()
        .find(|name| find_setting(name).is_some_and(|flag| !are_equal(flag, flags.text(name), flag.default)))
}

fn are_equal(flag: &Flag, one: &str, other: &str) -> bool {
    if flag.kind == Kind::Bool { parse_bool(one) == parse_bool(other) } else { one == other }
}

/// The numbers in the sections about security only tune a protection that is there anyway, and some flags there only lift one.
fn protects(flag: &Flag) -> bool {
    let lifts = flag.name == "cors" || flag.name.contains("-skip-");
    matches!(flag.section, Section::Security | Section::Auth) && flag.kind != Kind::Uint && !lifts
        || OTHER_PROTECTIONS.contains(&flag.name)
}

/// Checks that the listeners apply the TLS flags.
pub(super) fn check_tls(
    flags: &FlagValues<'_>,
    client: &[Address],
    peer: &[Address],
    metrics: &[Address],
) -> Result<(), String> {
    let has_tls = client.iter().chain(metrics).any(Address::is_encrypted);
    let needs_tls =
        first_given(flags, &CLIENT_CHECKS).or_else(|| first_given(flags, &["cert-file", "key-file", "auto-tls"]));
    if let Some(flag) = needs_tls.filter(|_| !has_tls) {
        return Err(format!(
            "--{flag} would have no effect, because no URL in --listen-client-urls is https. Change them, or remove the flag"
        ));
    }
    ensure_no_bypass(first_given(flags, &CLIENT_CHECKS), client)?;

    // While a cluster changes to TLS, a member with a plaintext port needs the other peer flags to call those that have changed.
    let peer_auth = first_given(flags, &PEER_CHECKS[..1]);
    if let Some(flag) = peer_auth.filter(|_| !peer.iter().any(Address::is_encrypted)) {
        return Err(format!(
            "--{flag} would have no effect, because no URL in --listen-peer-urls is https. Change them, or remove the flag"
        ));
    }
    ensure_no_bypass(peer_auth, peer)?;

    for checks @ [_, authority, ..] in [CLIENT_CHECKS, PEER_CHECKS] {
        if let Some(flag) = first_given(flags, &checks).filter(|_| flags.text(authority).is_empty()) {
            return Err(format!(
                "--{flag} needs --{authority}. Without it, a member accepts every caller, or every certificate of a public CA"
            ));
        }
    }
    Ok(())
}

/// Refuses a plaintext URL through which other machines would get around a check of certificates. One for this machine alone is
/// how operators make an exception for their own tools.
fn ensure_no_bypass(check: Option<&str>, listening: &[Address]) -> Result<(), String> {
    let is_local = |url: &Address| {
        url.is_unix() || url.host == "localhost" || url.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    match check.zip(listening.iter().find(|url| !url.is_encrypted() && !is_local(url))) {
        Some((flag, url)) => Err(format!(
            "--{flag} would have no effect on {url}, which other machines can reach. Change that URL to https, or remove the flag"
        )),
        None => Ok(()),
    }
}

pub(super) fn check_bcrypt_cost(flags: &FlagValues<'_>) -> Result<(), String> {
    match flags.unsigned("bcrypt-cost") {
        ..=BCRYPT_COST_MAX => Ok(()),
        cost => Err(format!("--bcrypt-cost[{cost}] must be at most {BCRYPT_COST_MAX}")),
    }
}

/// Checks the flags and variables that the configuration file at `path` replaces with `values`.
pub(super) fn check_ignored<'a>(
    mut ignored: impl Iterator<Item = (&'a str, &'a String)>,
    values: &Values,
    path: &str,
) -> Result<(), String> {
    let is_lost = |(name, text): &(&str, &String)| {
        let Some(flag) = find_setting(name).filter(|flag| protects(flag)) else { return false };
        let is_default = |text: &String| text.is_empty() || are_equal(flag, text, flag.default);
        !is_default(text) && values.get(name).is_none_or(is_default)
    };
    match ignored.find(is_lost) {
        Some((name, _)) => Err(format!(
            "--{name} would have no effect, because only {path} counts. Move it from the flags or the environment into that file, or remove it"
        )),
        None => Ok(()),
    }
}

/// Refuses an unknown key or variable that is ours, or that is nearly the name of a protection which is not set.
pub(super) fn check_spelling(notes: &[Note], environment: &[(String, String)], values: &Values) -> Result<(), String> {
    let is_empty = |variable: &String| environment.iter().any(|(name, text)| name == variable && text.is_empty());
    let unknown = notes
        .iter()
        .filter(|note| note.text == UNKNOWN_KEY || note.text == UNKNOWN_VARIABLE && !is_empty(&note.subject));
    for Note { text, subject, .. } in unknown {
        let name = subject.to_ascii_lowercase().replace('_', "-");
        if let Some(meant) =
            meant_by(name.trim_start_matches("etcd-").trim_start_matches('-'), text == UNKNOWN_KEY, values)
        {
            return Err(format!("{text}: {subject}. Did you mean {meant}? Correct or remove it"));
        }
    }

    // The variables of our own flags also begin with `ETCD_`.
    for (variable, _) in environment.iter().filter(|(name, text)| name.starts_with("QUORATE_") && !text.is_empty()) {
        let flag = find_setting(&variable.to_ascii_lowercase().replace('_', "-"));
        if flag.is_some_and(|flag| protects(flag) && !values.contains_key(flag.name)) {
            return Err(format!("{UNKNOWN_VARIABLE}: {variable}. Did you mean ETCD_{variable}? Correct or remove it"));
        }
    }
    Ok(())
}

/// Returns the setting that an unknown name stands for, if ignoring the name could be dangerous.
fn meant_by(name: &str, is_key: bool, values: &Values) -> Option<&'static str> {
    if let Some((_, current, certificate)) = RENAMED.into_iter().find(|(old, ..)| *old == name) {
        return (values.contains_key(certificate) && !values.contains_key(current)).then_some(current);
    }

    let is_near = |known: &str| osa_distance(name, known) <= known.len() / 10;
    // Backup scripts share the member's environment, and have variables such as `ETCD_BACKUP_KEY`.
    let is_short_for = |known: &str| is_near(known) || is_key && known.starts_with(name) && name.len() > 4;
    let protections = FLAGS.iter().filter(|flag| protects(flag)).map(|flag| (flag.name, flag.name)).chain(SECTIONS);
    let missing = protections.filter(|(_, flag)| !values.contains_key(flag)).map(|(known, _)| known);
    let near = missing.filter(|known| {
        is_near(known)
            || known.strip_suffix("-file") == Some(name) && name.contains("-ca")
            || known.strip_prefix("quorate-").is_some_and(is_short_for)
    });

    // Kubernetes gives each pod such variables for a Service that is named `etcd-quorate`.
    let is_ours = (name.starts_with("quorate-") || is_key && name == "quorate")
        && !name.contains("-port")
        && !name.contains("-service-");
    let ours = FLAGS.iter().map(|flag| flag.name).filter(|known| is_ours && known.starts_with("quorate-"));
    near.chain(ours).min_by_key(|known| (!known.starts_with(name), osa_distance(name, known)))
}

#[cfg(test)]
mod tests {
    use crate::checks::resolve;
    use crate::parse::given_values;

    /// Returns the error for flags, variables in their midst, and the text of a file that `--config-file=f` names.
    fn refusal(line: &str, file: &str) -> Option<String> {
        let (flags, variables): (Vec<&str>, Vec<&str>) =
            line.split_whitespace().partition(|word| word.starts_with("--"));
        let flags: Vec<String> = flags.into_iter().map(str::to_owned).collect();
        let pairs = variables.iter().filter_map(|word| word.split_once('='));
        let variables: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        given_values(&flags, &variables, &|_| Ok(file.into())).and_then(|(values, notes)| resolve(&values, notes)).err()
    }

    #[test]
    fn a_check_of_certificates_is_enforced_or_refused() {
        let client = |urls: &str, flags: &str| {
            format!("--advertise-client-urls=https://a:1 --listen-client-urls={urls} {flags}")
        };
        let (tls, own) = ("https://10.0.0.1:1", "--cert-file=c --key-file=k");
        let mutual = format!("{own} --trusted-ca-file=ca --client-cert-auth");
        let peer = "--listen-peer-urls=https://10.0.0.1:2";
        for (line, expected) in [
            (client(tls, "--auto-tls --client-cert-auth"), "--auto-tls checks no certificates, so --client-cert-auth"),
            (client(tls, "--auto-tls --trusted-ca-file=ca"), "so --trusted-ca-file"),
            (format!("{peer} --peer-auto-tls --peer-cert-allowed-cn=m"), "so --peer-cert-allowed-cn"),
            (client(tls, &format!("{own} --client-cert-auth")), "--client-cert-auth needs --trusted-ca-file"),
            (client(tls, &format!("{own} --client-crl-file=l")), "--client-crl-file needs --trusted-ca-file"),
            (
                format!("{peer} --peer-cert-file=c --peer-key-file=k --peer-client-cert-auth"),
                "needs --peer-trusted-ca-file",
            ),
            (mutual.clone(), "no URL in --listen-client-urls is https"),
            (own.to_owned(), "--cert-file would have no effect"),
            (client("https://10.0.0.1:1,http://0.0.0.0:3", &mutual), "no effect on http://0.0.0.0:3"),
            ("--peer-client-cert-auth --peer-trusted-ca-file=ca".to_owned(), "no URL in --listen-peer-urls is https"),
            ("--bcrypt-cost=32".to_owned(), "at most 31"),
        ] {
            assert!(
                refusal(&line, "").is_some_and(|reason| reason.contains(expected)),
                "{line}: {:?}",
                refusal(&line, "")
            );
        }
        for line in [
            client(tls, "--auto-tls --client-cert-auth=false"),
            client("https://10.0.0.1:1,http://127.0.0.1:1", &format!("{mutual} --auto-tls")),
            client("https://10.0.0.1:1,http://10.0.0.1:1", own),
            "--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=ca".to_owned(),
        ] {
            assert_eq!(refusal(&line, ""), None, "{line}");
        }
    }

    #[test]
    fn a_protection_is_lost_neither_to_a_typo_nor_to_a_file() {
        for (line, file, expected) in [
            ("--config-file=f", "quorate-backup-key: k", "Did you mean quorate-backup-key-file?"),
            ("--config-file=f", "quorate: {audit-log: a}", "Did you mean quorate-"),
            (
                "--config-file=f",
                "peer-transport-security: {trusted-ca-file: a}\npeer-transport-security:",
                "Merge the two",
            ),
            ("--config-file=f", "peer-transport-security: {peer-client-cert-auth: true}", "unknown key in a section"),
            ("--config-file=f", "enable-grpc-gatway: false", "Did you mean enable-grpc-gateway?"),
            ("ETCD_TRUSTED_CA=ca", "", "Did you mean trusted-ca-file?"),
            ("--config-file=f", "backup-key: k", "Did you mean quorate-backup-key-file?"),
            ("--config-file=f", "backup: {key-file: k}", "Did you mean quorate-backup-"),
            ("--config-file=f", "key-file: k", "--key-file would have no effect"),
            ("QUORATE_BACKUP_KEY_FILE=k", "", "Did you mean ETCD_QUORATE_BACKUP_KEY_FILE?"),
            ("--peer-cert-file=c ETCD_PEER_CA_FILE=ca", "", "Did you mean peer-trusted-ca-file?"),
            ("--config-file=f ETCD_CLIENT_CERT_AUTH=true", "client-cert-auth: false", "only f counts"),
            ("--config-file=f", "quorate_backup_key_file: k", "Did you mean quorate-backup-key-file?"),
            ("--config-file=f", "backup-key-file: k", "Did you mean quorate-backup-key-file?"),
            ("--config-file=f", "client-transport-securty: {cert-file: c}", "Did you mean client-transport-security?"),
            ("ETCD_CLIENT_CERT_AUHT=true", "", "Did you mean client-cert-auth?"),
            ("ETCD_QUORATE_AUDIT=a", "", "Did you mean quorate-audit-log?"),
            ("--config-file=f --client-cert-auth", "name: a", "only f counts"),
            ("--config-file=f ETCD_QUORATE_BACKUP_KEY_FILE=k", "name: a", "only f counts"),
        ] {
            assert!(
                refusal(line, file).is_some_and(|reason| reason.contains(expected)),
                "{file}: {:?}",
                refusal(line, file)
            );
        }
        for (line, file) in [
            ("ETCD_QUORATE_SERVICE_HOST=h ETCD_QUORATE_PORT_2379_TCP=t ETCD_PORT=1 ETCD_VERSION=3", ""),
            ("ETCD_ENABLE_V3=true ETCD_BACKUP=true ETCD_BACKUP_DIR=d ETCD_CLIENT_CERT_AUHT= ETCD_CA_FILE=ca", ""),
            ("ETCD_BACKUP_KEY=k", ""),
            ("--config-file=f ETCD_CORS=* ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION=true", "name: a"),
            ("--config-file=f", "peer-transport-security: {peer-client-cert-auth: false, ca-file: , crl: ''}"),
            ("--config-file=f", "peer-ca-file:\npeer-cert-file: c\npeer-key-file: k\nclient-cert-auht: no"),
            ("--peer-cert-file=c --peer-trusted-ca-file=ca ETCD_PEER_CA_FILE=ca", ""),
            ("--config-file=f --name=b ETCD_AUTO_TLS=false ETCD_AUTH_TOKEN_TTL=5", "auth-token-ttl: 5\nx-notes: a"),
        ] {
            assert_eq!(refusal(line, file), None, "{line}");
        }
    }
}
