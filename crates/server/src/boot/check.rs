//! `--check-config`: finds a configuration with which a start would fail, and certificates that others would reject. The
//! member may be running.
//!
//! Invariant: it writes and locks no file, takes none of the member's ports, and connects to no other process.

use super::data::ensure_can_begin;
use super::ports::Tls;
use anyhow::{Context, bail, ensure};
use quorate_api_core::auth::Authenticator;
use quorate_datadir::adopt;
use quorate_go_compat::since_1970_ns;
use quorate_go_compat::urls::{Address, parse};
use quorate_net::socket::{RemoteAddr, Socket};
use quorate_net::tls::{ListenerKind, Protocol, TlsAcceptor, TlsDialer, TlsSettings, handshake_text};
use quorate_server_config::Config;
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::time::SystemTime;
use tokio::net::UnixStream;

/// Reads the files that the configuration names, as a start does. Returns the warnings.
pub(crate) fn check(mut config: Config) -> anyhow::Result<Vec<String>> {
    ensure_can_begin(&config)?;
    adopt::check_unlocked(&config.directories).context("cannot take over etcd's data directory")?;
    ensure_own_addresses(&config)?;
    ensure_distinct_ports(&config)?;
    ensure_backup_scheme(&config.backup.to)?;
    ensure_log_directories(&config)?;
    Authenticator::start(&config.tokens, config.bcrypt_cost)?;
    config.backup.key()?;
    config.users_file.as_deref().map(super::users::read).transpose()?;

    // Loading a generated certificate would write it into the data directory.
    if config.peers.tls.generated.is_some() {
        config.peers.tls = TlsSettings::default();
        config.peers.listen_urls.clear();
    }
    if config.clients.tls.generated.is_some() {
        config.clients.listen_urls.clear();
        config.clients.listen_http_urls.clear();
        config.operations.listen_metrics_urls.clear();
    }
    let tls = Tls::load(&config)?;

    let notes = config.notes.iter().filter(|note| note.is_warning);
    let mut warnings: Vec<String> = notes.map(|note| format!("{}: {}", note.subject, note.text)).collect();
    warnings.extend(tls.trust.warnings(&tls.dialer));
    if config.cluster.force_new_cluster {
        // `quorate deploy` stops at this warning.
        warnings.push("force-new-cluster: a start may remove all other members from this member's cluster".to_owned());
    }

    let now_s = since_1970_ns(SystemTime::now()) / 1_000_000_000;
    let expired = tls.certificates().into_iter().filter(|(_, acceptor)| acceptor.not_after() < now_s);
    warnings.extend(expired.map(|(port, _)| format!("the certificate of the {port} port has expired")));
    warnings.extend(rejected_certificates(&config)?);
    Ok(warnings)
}

/// Returns a warning for each port whose certificate the other side would reject.
///
/// These are not errors, because the check assumes that the other members have this member's TLS configuration.
fn rejected_certificates(config: &Config) -> anyhow::Result<Vec<String>> {
    // The client port's CA file says who signs for clients. Which CAs the clients trust is unknown.
    let TlsSettings { cert_file, key_file, .. } = config.clients.tls.clone();
    let for_clients = TlsSettings { cert_file, key_file, ..TlsSettings::default() };
    let ports = [
        ("peer", &config.peers.tls, &config.peers.listen_urls, &config.cluster.initial_advertise_peer_urls),
        ("client", &for_clients, &config.clients.listen_urls, &config.clients.advertise_urls),
    ];

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut warnings = Vec::new();
    for (port, settings, listening, advertised) in ports {
        if !listening.iter().any(Address::is_encrypted) {
            continue;
        }

        // The other side tries each URL, so one that works is enough.
        let urls = advertised.iter().filter_map(|url| parse(url).ok()).filter(|url| url.scheme == "https");
        let failures: Option<Vec<_>> = urls.map(|url| runtime.block_on(handshake(settings, &url.host)).err()).collect();
        if let Some(reason) = failures.unwrap_or_default().first() {
            // `quorate deploy` stops at this warning.
            warnings.push(format!("the certificate of the {port} port would be rejected: {reason}"));
        }
    }
    Ok(warnings)
}

/// Performs a TLS handshake of this member with itself over a socket pair, as if it were dialed at `host`.
async fn handshake(settings: &TlsSettings, host: &str) -> anyhow::Result<()> {
    // The system's CAs depend on the service's environment. Without a CA file, the caller therefore trusts the certificate itself,
    // and still verifies its dates, usage and names. The source address is unknown as well.
    let accepting = TlsSettings { skip_client_san_verification: true, ..settings.clone() };
    let trusted_ca_file = settings.trusted_ca_file.as_ref().or(settings.cert_file.as_ref()).cloned();
    let acceptor = TlsAcceptor::new(ListenerKind::Peer, &accepting)?;
    let dialer = TlsDialer::new(&TlsSettings { trusted_ca_file, ..accepting }, Protocol::Http1)?;

    let (near, far) = UnixStream::pair()?;
    let (dialed, accepted) =
        tokio::join!(dialer.connect(Socket::Unix(near), host), acceptor.accept(Socket::Unix(far), RemoteAddr::Unix));
    if let Err(error) = &dialed {
        bail!("{}", handshake_text(error));
    }
    ensure!(
        accepted.is_some(),
        "it is not accepted on outgoing connections. Check its extended key usage (clientAuth), its CA and its dates, \
         the allowed names, and the revocation list"
    );
    Ok(())
}

/// Returns the flag, the host and the port of each TCP listener.
fn listeners(config: &Config) -> Vec<(&'static str, &str, u16)> {
    let flags: [(&str, &[Address]); 4] = [
        ("listen-client-urls", &config.clients.listen_urls),
        ("listen-client-http-urls", &config.clients.listen_http_urls),
        ("listen-peer-urls", &config.peers.listen_urls),
        ("listen-metrics-urls", &config.operations.listen_metrics_urls),
    ];
    let urls = flags.into_iter().flat_map(|(flag, urls)| urls.iter().map(move |url| (flag, url)));
    let urls = urls.filter(|(_, url)| !url.is_unix()).map(|(flag, url)| (flag, url.host.as_str(), url.port));
    urls.chain(config.dns.iter().map(|dns| ("quorate-dns-listen", dns.host.as_str(), dns.port))).collect()
}

/// Refuses an address of another machine, which a copied file may hold.
fn ensure_own_addresses(config: &Config) -> anyhow::Result<()> {
    for (flag, host, _) in listeners(config) {
        let Some(address) = host.parse::<IpAddr>().ok().filter(|address| !address.is_unspecified()) else { continue };
        // With port 0, the system checks only the address.
        if UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
            bail!("--{flag}: {address} is not an address of this machine");
        }
    }
    Ok(())
}

/// Refuses two flags that want the same port. The URLs of one flag may share a listener.
fn ensure_distinct_ports(config: &Config) -> anyhow::Result<()> {
    let covers = |host: &str, other: &str| {
        host == other || ["", "::"].contains(&host) || host == "0.0.0.0" && !other.contains(':')
    };
    let listeners = listeners(config);
    for (flag, host, port) in listeners.iter().filter(|(_, _, port)| *port != 0) {
        let rival = listeners.iter().find(|other| other.0 != *flag && other.2 == *port && covers(host, other.1));
        if let Some((other, ..)) = rival.filter(|_| !config.operations.socket_reuse_port) {
            bail!("--{flag} and --{other} both want the port {port}");
        }
    }
    Ok(())
}

/// Opening the backup destination would need the service's credentials, so only the scheme of its URL is checked.
fn ensure_backup_scheme(url: &str) -> anyhow::Result<()> {
    let scheme = url.split_once("://").map_or("file", |(scheme, _)| scheme);
    ensure!(
        ["file", "s3", "s3a", "gs", "az", "azure"].contains(&scheme),
        "--quorate-backup-to must be a path, or begin with s3://, gs:// or az://"
    );
    Ok(())
}

/// A member creates its log files, but not their directories.
fn ensure_log_directories(config: &Config) -> anyhow::Result<()> {
    let is_file = |output: &&String| *output != "systemd/journal" && !output.starts_with("file://");
    let logs = config.log.outputs.iter().filter(is_file).map(|output| ("log-outputs", Path::new(output)));
    let audit = config.audit.iter().map(|audit| ("quorate-audit-log", audit.path.as_path()));

    for (flag, file) in logs.chain(audit) {
        let directory = file.parent().with_context(|| format!("--{flag}: {} is not a file", file.display()))?;
        ensure!(!file.is_dir(), "--{flag}: {} is a directory", file.display());
        let exists = directory.as_os_str().is_empty() || directory.is_dir();
        ensure!(exists, "--{flag}: the directory {} does not exist", directory.display());
    }
    Ok(())
}
