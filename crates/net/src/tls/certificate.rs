//! Reads a certificate's names, serial number and validity, and matches host names by Go's rules.

use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, GeneralName, X509Certificate};

/// The parts of a certificate that decide who may connect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames {
    /// The subject's common name, or an empty string.
    pub common_name: String,
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    /// The serial number, big-endian and without leading zeros.
    pub serial: Vec<u8>,
    pub not_before: i64,
    /// The end of the validity, in seconds since 1970.
    pub not_after: i64,
}

impl CertificateNames {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub fn read(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let validity = parsed.validity();
        let mut names = Self {
            // Like Go: the last of several counts.
            common_name: parsed.subject().iter_common_name().last().and_then(text_of).unwrap_or_default(),
            serial: super::files::serial_bytes(parsed.raw_serial()).to_vec(),
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
            ..Self::default()
        };
        if let Ok(Some(alternatives)) = parsed.subject_alternative_name() {
            for name in &alternatives.value.general_names {
                match name {
                    GeneralName::DNSName(name) => names.dns_names.push((*name).to_owned()),
                    GeneralName::IPAddress(bytes) => names.ip_addresses.extend(ip_address(bytes)),
                    _ => {}
                }
            }
        }
        Some(names)
    }

    /// Returns whether `now` lies within the certificate's validity.
    pub fn is_valid_at(&self, now: SystemTime) -> bool {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs();
        i64::try_from(now).is_ok_and(|now| (self.not_before..=self.not_after).contains(&now))
    }

    /// Checks that the certificate is valid for a host name or IP address. The rules and the error text are Go's.
    pub fn verify_hostname(&self, host: &str) -> Result<(), String> {
        self.check_host(host).map_err(|valid| name_text(host, &valid))
    }

    /// Works like [`Self::verify_hostname`], but the error lists the certificate's DNS names or IP addresses.
    pub(super) fn check_host(&self, host: &str) -> Result<(), Vec<String>> {
        match address_in(host) {
            Some(address) if self.ip_addresses.contains(&address) => Ok(()),
            Some(_) => Err(self.ip_addresses.iter().map(IpAddr::to_string).collect()),
            None if self.dns_names.iter().any(|pattern| matches(pattern, host)) => Ok(()),
            None => Err(self.dns_names.clone()),
        }
    }
}

/// The text of a name in any of the encodings that Go reads.
fn text_of(name: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = name.as_slice();
    match name.attr_value().tag() {
        Tag::BmpString => {
            let (pairs, []) = bytes.as_chunks() else { return None };
            char::decode_utf16(pairs.iter().copied().map(u16::from_be_bytes)).collect::<Result<_, _>>().ok()
        }
        // In practice this is Latin-1.
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        _ => name.as_str().ok().map(str::to_owned),
    }
}

fn address_in(host: &str) -> Option<IpAddr> {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    bare.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// Returns Go's error text for a certificate that is valid for `valid`, but not for `host`.
pub(super) fn name_text(host: &str, valid: &[String]) -> String {
    match (valid, address_in(host)) {
        ([], Some(_)) => format!("x509: cannot validate certificate for {host} because it doesn't contain any IP SANs"),
        ([], None) => format!("x509: certificate is not valid for any names, but wanted to match {host}"),
        _ => format!("x509: certificate is valid for {}, not {host}", valid.join(", ")),
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => Some(IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?)),
        16 => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical()),
        _ => None,
    }
}

/// Matches a host name against a pattern, ignoring case. A `*` matches only the whole first label.
fn matches(pattern: &str, host: &str) -> bool {
    if host.ends_with('.') && host.len() > 1 && pattern.eq_ignore_ascii_case(host) {
        return true;
    }

    let host = host.strip_suffix('.').unwrap_or(host);
    if host.is_empty() || pattern.is_empty() {
        return false;
    }
    let (mut patterns, mut labels) = (pattern.split('.'), host.split('.'));
    let mut is_first = true;
    loop {
        match (patterns.next(), labels.next()) {
            (None, None) => return true,
            (Some("*"), Some(label)) if is_first && !label.is_empty() => {}
            (Some(pattern), Some(label)) if !label.is_empty() && pattern.eq_ignore_ascii_case(label) => {}
            _ => return false,
        }
        is_first = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_by_labels() {
        for (pattern, host, expected) in [
            ("example.com", "EXAMPLE.com", true),
            ("example.com", "example.com.", true),
            ("example.com.", "example.com.", true),
            ("*.etcd", "e1.etcd", true),
            ("*.example.com", "a.example.com", true),
            ("*.example.com", "a.b.example.com", false),
            ("*.example.com", "example.com", false),
            ("a.*.com", "a.b.com", false),
            ("a*.com", "ab.com", false),
            ("", "", false),
            (".com", ".com", false),
        ] {
            assert_eq!(matches(pattern, host), expected, "{pattern} {host}");
        }
    }

    #[test]
    fn a_certificate_is_valid_for_its_names_in_gos_words() {
        let names = CertificateNames {
            dns_names: vec!["a.test".to_owned(), "*.b.test".to_owned()],
            ip_addresses: vec![IpAddr::from([127, 0, 0, 1])],
            ..CertificateNames::default()
        };
        assert_eq!(names.verify_hostname("x.b.test"), Ok(()));
        assert_eq!(names.verify_hostname("127.0.0.1"), Ok(()));
        assert_eq!(names.verify_hostname("[::ffff:127.0.0.1]"), Ok(()));
        assert_eq!(
            names.verify_hostname("c.test"),
            Err("x509: certificate is valid for a.test, *.b.test, not c.test".to_owned())
        );
        assert_eq!(
            names.verify_hostname("10.0.0.1"),
            Err("x509: certificate is valid for 127.0.0.1, not 10.0.0.1".to_owned())
        );
        let nothing = CertificateNames::default();
        assert_eq!(
            nothing.verify_hostname("c.test"),
            Err("x509: certificate is not valid for any names, but wanted to match c.test".to_owned())
        );
        assert_eq!(
            nothing.verify_hostname("::1"),
            Err("x509: cannot validate certificate for ::1 because it doesn't contain any IP SANs".to_owned())
        );
    }
}
