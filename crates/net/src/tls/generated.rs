//! Generates the self-signed certificates of `--auto-tls` and `--peer-auto-tls`. They are kept in the data directory, and
//! renewed shortly before they expire.

use super::certificate::CertificateNames;
use super::files::TlsError;
use super::settings::GeneratedCertificate;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// A certificate is renewed this long before it expires. It is valid for at least a year.
const RENEW_BEFORE: Duration = DAY;
/// The longest validity. etcd's own dates cannot hold much more.
const VALIDITY_YEARS_MAX: u64 = 200;

/// Makes the certificate if there is none, or if it expires within a day.
pub(super) fn ensure(generated: &GeneratedCertificate, now: SystemTime) -> Result<(), TlsError> {
    let (certificate, key) = generated.files();
    if key.exists()
        && let Ok(pem) = super::files::read_file(&certificate)
        && let Ok(der) = CertificateDer::from_pem_slice(&pem)
        && CertificateNames::read(&der).is_some_and(|names| names.is_valid_at(now + RENEW_BEFORE))
    {
        return Ok(());
    }
    generate(generated, now).map_err(|reason| {
        TlsError::new(format!("cannot make a certificate in {}: {reason}", generated.directory.display()))
    })
}

fn generate(generated: &GeneratedCertificate, now: SystemTime) -> anyhow::Result<()> {
    // The same bounds as the check of the flag; a directory must not hold a key that nothing can use.
    anyhow::ensure!(
        (1..=VALIDITY_YEARS_MAX).contains(&generated.validity_years),
        "the validity must be 1 to {VALIDITY_YEARS_MAX} years"
    );
    let not_after = now + DAY * 365 * u32::try_from(generated.validity_years).expect("bounded above");
    let mut parameters = CertificateParams::default();
    parameters.not_before = now.into();
    parameters.not_after = not_after.into();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::OrganizationName, "etcd");
    // etcd marks its certificate as a CA, and some libraries refuse such a certificate from a server. All of them accept a
    // trusted certificate without that mark.
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for host in &generated.hosts {
        parameters.subject_alt_names.push(match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into()?),
        });
    }
    tracing::warn!(
        "certificate-validity-years" = generated.validity_years,
        folder = generated.directory.display().to_string(),
        "automatically generate certificates"
    );
    // With TLS 1.2, some clients accept no other curve in a certificate.
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = parameters.self_signed(&key)?;
    let (certificate_path, key_path) = generated.files();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&generated.directory)?;
    // Write the certificate last. If the renewal is interrupted, the next start finds no certificate and repeats it.
    let _ = fs::remove_file(&certificate_path);
    write_atomically(&key_path, &key.serialize_pem(), 0o600)?;
    tracing::info!(path = key_path.display().to_string(), "created key file");
    write_atomically(&certificate_path, &certificate.pem(), 0o644)?;
    tracing::info!(path = certificate_path.display().to_string(), "created cert file");
    Ok(())
}

/// Writes a file atomically, through a temporary file and a rename.
fn write_atomically(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let _ = fs::remove_file(&temporary);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::test_certificates::Directory;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_certificate_is_kept_until_it_is_about_to_expire() {
        let directory = Directory::new("generated");
        let generated = GeneratedCertificate {
            directory: directory.path().join("fixtures/client"),
            hosts: vec!["127.0.0.1".to_owned(), "localhost".to_owned()],
            validity_years: 1,
        };
        let read = || {
            let (certificate, key) = generated.files();
            (fs::read_to_string(certificate).expect("certificate"), fs::read_to_string(key).expect("key"))
        };
        let now = SystemTime::now();
        ensure(&generated, now).expect("made");
        let first = read();
        let key_mode = fs::metadata(generated.files().1).expect("key").permissions().mode();
        assert_eq!(key_mode & 0o777, 0o600);
        let der = CertificateDer::from_pem_slice(first.0.as_bytes()).expect("PEM");
        let names = CertificateNames::read(&der).expect("a certificate");
        assert_eq!(names.not_after - names.not_before, 365 * 24 * 3600);
        assert_eq!(names.verify_hostname("127.0.0.1"), Ok(()));
        assert_eq!(names.verify_hostname("localhost"), Ok(()));

        ensure(&generated, now + 363 * DAY).expect("kept");
        assert_eq!(read(), first);
        ensure(&generated, now + 364 * DAY + DAY / 2).expect("renewed");
        assert_ne!(read(), first);

        let refused = GeneratedCertificate { validity_years: 0, directory: directory.path().join("none"), ..generated };
        assert!(ensure(&refused, now).is_err());
        assert!(!refused.directory.exists());
    }
}
