//! The command line of `etcd grpc-proxy start`: etcd's flags, and every rule between them.

use super::namespace::Namespace;
use super::registration::RegistrationSettings;
use quorate_go_compat::flags::{Flag, Kind, Values};
use quorate_go_compat::urls::{Address, parse as parse_url, parse_endpoint};
use quorate_net::connection::ConnectionSettings;
use quorate_net::memory::Budget;
use quorate_net::tls::{CertificateNames, GeneratedCertificate, TlsSettings, TlsVersion, check_suite_names, read_file};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::path::PathBuf;
use std::time::Duration;

const SEND_BYTES_MAX_DEFAULT: i64 = 1_572_864;

/// Sorted by name, as in the help.
#[rustfmt::skip]
pub(super) static FLAGS: &[Flag] = &[
    Flag::new("advertise-client-url", Kind::Text, "where clients reach this proxy; they are told of it instead of the members").or("127.0.0.1:23790"),
    Flag::new("auto-tls", Kind::Bool, "serve clients with a self-signed certificate, kept in DATA-DIR/fixtures/proxy"),
    Flag::new("cacert", Kind::Text, "certificate authority (CA) that verifies the members' certificates"),
    Flag::new("cert", Kind::Text, "TLS certificate presented to the members; it must have no common name, which would be every client's user"),
    Flag::new("cert-file", Kind::Text, "TLS certificate presented to clients"),
    Flag::new("client-crl-file", Kind::Text, "revocation list for clients' certificates"),
    Flag::new("data-dir", Kind::Text, "data directory, which holds the self-signed certificate").or("default.proxy"),
    Flag::new("debug", Kind::Bool, "log at the level debug"),
    Flag::new("dial-keepalive-time", Kind::Duration, "interval of pings to a member while something is asked of it (0: none)").or("10s"),
    Flag::new("dial-keepalive-timeout", Kind::Duration, "longest wait for the answer to such a ping").or("20s"),
    Flag::new("discovery-srv", Kind::Text, "domain whose DNS records list the endpoints"),
    Flag::new("discovery-srv-name", Kind::Text, "suffix of the DNS service name"),
    Flag::new("enable-pprof", Kind::Bool, "serve CPU and heap profiles below /debug/pprof/"),
    Flag::new("endpoints", Kind::Texts, "endpoints of the cluster, comma separated").or("127.0.0.1:2379"),
    Flag::new("endpoints-auto-sync-interval", Kind::Duration, "interval at which the endpoints are taken from the cluster's list of members (0: never)"),
    Flag::new("experimental-enable-grpc-logging", Kind::Bool, "log every call, without keys and values"),
    Flag::new("experimental-leasing-prefix", Kind::Text, "not supported: etcd's cache of reads that is based on leases"),
    Flag::new("experimental-serializable-ordering", Kind::Bool, "never answer a serializable read with an older revision than was answered before"),
    Flag::new("grpc-keepalive-interval", Kind::Duration, "interval of pings to a client (0: none)").or("2h0m0s"),
    Flag::new("grpc-keepalive-min-time", Kind::Duration, "shortest interval between a client's pings").or("5s"),
    Flag::new("grpc-keepalive-timeout", Kind::Duration, "longest wait for a client's answer to a ping").or("20s"),
    Flag::new("insecure-discovery", Kind::Bool, "use discovered endpoints without verifying their certificates"),
    Flag::new("insecure-skip-tls-verify", Kind::Bool, "trust any certificate of a member (for tests)"),
    Flag::new("key", Kind::Text, "key of --cert"),
    Flag::new("key-file", Kind::Text, "key of --cert-file"),
    Flag::new("listen-addr", Kind::Text, "address to listen on for clients").or("127.0.0.1:23790"),
    Flag::new("listen-cipher-suites", Kind::Texts, "cipher suites of TLS 1.2 for clients, comma separated"),
    Flag::new("max-concurrent-streams", Kind::Uint32, "streams that a client may open at once on one connection").or("4294967295"),
    Flag::new("max-recv-bytes", Kind::Int, "maximum size in bytes of a response from the cluster").or("2147483647"),
    Flag::new("max-send-bytes", Kind::Int, "maximum size in bytes of a request to the cluster").or("1572864"),
    Flag::new("metrics-addr", Kind::Text, "additional URL for /metrics and health"),
    Flag::new("namespace", Kind::Text, "prefix that is added to all keys of clients, so that they see no other keys"),
    Flag::new("permit-without-stream", Kind::Bool, "ping members also while nothing is asked of them"),
    Flag::new("quorate-client-memory-bytes", Kind::Uint, "memory budget for the calls, watchers and unread answers of clients (0: a quarter of the cgroup's memory limit, 1 GiB at the most)"),
    Flag::new("resolver-prefix", Kind::Text, "prefix below which the proxies of a cluster register, so that clients find all of them"),
    Flag::new("resolver-ttl", Kind::Int, "seconds after which a proxy that is gone is no longer listed"),
    Flag::new("self-signed-cert-validity", Kind::Uint, "years that the certificate of --auto-tls is valid").or("1"),
    Flag::new("tls-max-version", Kind::Text, "newest version of TLS for clients: TLS1.2 or TLS1.3"),
    Flag::new("tls-min-version", Kind::Text, "oldest version of TLS for clients: TLS1.2 or TLS1.3").or("TLS1.2"),
    Flag::new("trusted-ca-file", Kind::Text, "certificate authority (CA) that verifies client certificates; setting it requires mutual TLS (mTLS)"),
];

/// The validated configuration of the gRPC proxy.
pub(super) struct Settings {
    pub(super) listen: Address,
    pub(super) listen_metrics: Option<Address>,
    /// TLS toward clients. It is off without a certificate.
    pub(super) client_tls: TlsSettings,
    /// TLS toward members.
    pub(super) member_tls: TlsSettings,
    pub(super) endpoints: Vec<Address>,
    /// Whether endpoints without a scheme are reached with TLS.
    pub(super) is_encrypted: bool,
    pub(super) sync_interval: Option<Duration>,
    pub(super) keep_alive: Option<(Duration, Duration)>,
    pub(super) pings_idle: bool,
    pub(super) connection: ConnectionSettings,
    pub(super) request_bytes_max: usize,
    pub(super) response_bytes_max: usize,
    pub(super) budget: Budget,
    pub(super) namespace: Option<Namespace>,
    pub(super) registration: RegistrationSettings,
    pub(super) orders_reads: bool,
    pub(super) logs_calls: bool,
    pub(super) serves_profiles: bool,
}

fn path(flags: &Values, name: &str) -> Option<PathBuf> {
    flags.given(name).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Validates the flags. An error has etcd's text if etcd has the same rule.
pub(super) fn resolve(flags: &Values) -> Result<Settings, String> {
    let advertised = flags.text("advertise-client-url").to_owned();
    let (prefix, ttl) = (flags.text("resolver-prefix"), flags.int("resolver-ttl"));
    if !prefix.is_empty() && ttl < 1 {
        return Err(format!("invalid resolver-ttl {ttl}"));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(format!("invalid resolver-prefix {prefix:?}"));
    }
    if !prefix.is_empty() && advertised.is_empty() {
        return Err(format!("invalid advertise-client-url {advertised:?}"));
    }
    if !flags.text("experimental-leasing-prefix").is_empty() {
        return Err("--experimental-leasing-prefix is not served by Quorate, and ignoring it would let other proxies \
                    answer with old values: leave it out"
            .to_owned());
    }

    let member_tls = TlsSettings {
        cert_file: path(flags, "cert"),
        key_file: path(flags, "key"),
        trusted_ca_file: path(flags, "cacert"),
        insecure_skip_verify: flags.is_set("insecure-skip-tls-verify"),
        ..TlsSettings::default()
    };
    check_common_name(&member_tls)?;
    let is_encrypted = member_tls != TlsSettings::default();

    let is_plain = |endpoint: &str| parse_endpoint(endpoint, is_encrypted).is_ok_and(|address| !address.is_encrypted());
    let has_files = member_tls.cert_file.is_some() || member_tls.trusted_ca_file.is_some();
    if has_files && flags.text("discovery-srv").is_empty() && flags.text("endpoints").split(',').all(is_plain) {
        return Err("--cacert and --cert would have no effect, because all --endpoints are http. Change them, or remove the flags".to_owned());
    }

    let client_tls = client_tls(flags)?;
    let scheme = if client_tls.is_empty() { "http" } else { "https" };
    let address =
        |text: &str| parse_url(&format!("{scheme}://{text}")).map_err(|reason| format!("listen-addr: {reason}"));
    let endpoints = flags.text("endpoints").split(',');
    let above_zero = |name| Some(flags.duration(name)).filter(|duration| !duration.is_zero());
    let defaults = ConnectionSettings::default();
    let streams = u32::try_from(flags.uint("max-concurrent-streams"));

    let bytes = |name, default| match flags.int(name) {
        bytes @ 1.. => usize::try_from(bytes).unwrap_or(usize::MAX),
        _ => usize::try_from(default).unwrap_or(usize::MAX),
    };
    let response_bytes_max = bytes("max-recv-bytes", i64::from(i32::MAX)).min(i32::MAX as usize);
    let request_bytes_max = bytes("max-send-bytes", SEND_BYTES_MAX_DEFAULT);
    // The proxy charges a request twice.
    let charged_max = request_bytes_max.saturating_mul(2);
    let budget = Budget::choose(flags.uint("quorate-client-memory-bytes"), quorate_daemon::memory_limit(), charged_max);
    Ok(Settings {
        listen: address(flags.text("listen-addr"))?,
        listen_metrics: match flags.text("metrics-addr") {
            "" => None,
            url => Some(parse_url(url).map_err(|reason| format!("metrics-addr: {reason}"))?),
        },
        endpoints: endpoints
            .map(|endpoint| parse_endpoint(endpoint, is_encrypted))
            .collect::<Result<_, _>>()
            .map_err(|reason| format!("endpoints: {reason}"))?,
        is_encrypted,
        sync_interval: above_zero("endpoints-auto-sync-interval"),
        keep_alive: above_zero("dial-keepalive-time").map(|interval| {
            let timeout = above_zero("dial-keepalive-timeout");
            // As in gRPC-Go, which members count on.
            (interval.max(Duration::from_secs(10)), timeout.unwrap_or(Duration::from_secs(20)))
        }),
        pings_idle: flags.is_set("permit-without-stream"),
        connection: ConnectionSettings {
            concurrent_streams_max: streams.ok().filter(|&streams| streams > 0).unwrap_or(u32::MAX),
            keep_alive_interval: above_zero("grpc-keepalive-interval")
                .map_or(defaults.keep_alive_interval, |interval| interval.max(Duration::from_secs(1))),
            keep_alive_timeout: above_zero("grpc-keepalive-timeout").unwrap_or(defaults.keep_alive_timeout),
            ping_interval_min: above_zero("grpc-keepalive-min-time").unwrap_or(defaults.ping_interval_min),
        },
        request_bytes_max,
        response_bytes_max,
        budget,
        namespace: Some(flags.text("namespace")).filter(|prefix| !prefix.is_empty()).map(Namespace::new),
        registration: RegistrationSettings { advertised, prefix: prefix.to_owned(), ttl_seconds: ttl },
        orders_reads: flags.is_set("experimental-serializable-ordering"),
        logs_calls: flags.is_set("experimental-enable-grpc-logging"),
        serves_profiles: flags.is_set("enable-pprof"),
        client_tls,
        member_tls,
    })
}

fn client_tls(flags: &Values) -> Result<TlsSettings, String> {
    let validity_years = flags.uint("self-signed-cert-validity");
    if flags.is_set("auto-tls") && validity_years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    for name in ["tls-min-version", "tls-max-version"] {
        TlsVersion::parse(flags.text(name)).map_err(|reason| format!("{name} is invalid: {reason}"))?;
    }

    let [min, max, suites] =
        ["tls-min-version", "tls-max-version", "listen-cipher-suites"].map(|name| flags.text(name));
    let common = TlsSettings::of_protocol(min, max, suites)?;
    check_suite_names(&common.cipher_suites)?;
    let given = TlsSettings {
        cert_file: path(flags, "cert-file"),
        key_file: path(flags, "key-file"),
        trusted_ca_file: path(flags, "trusted-ca-file"),
        crl_file: path(flags, "client-crl-file"),
        ..common.clone()
    };
    if given != common {
        // A certificate without a key, or a key without a certificate, has its own error.
        given.server_files().map_err(|error| error.to_string())?;
        if given.crl_file.is_some() && given.trusted_ca_file.is_none() {
            return Err(
                "--client-crl-file needs --trusted-ca-file. Without it, the proxy accepts every client".to_owned()
            );
        }
        return Ok(given);
    }

    if !flags.is_set("auto-tls") {
        return Ok(common);
    }
    let directory = flags.text("data-dir");
    let listen = flags.text("listen-addr");
    let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
    let generated = GeneratedCertificate {
        directory: PathBuf::from(directory).join("fixtures").join("proxy"),
        hosts: vec![host.trim_start_matches('[').trim_end_matches(']').to_owned()],
        validity_years,
    };
    Ok(TlsSettings { generated: Some(generated), ..common })
}

/// Refuses a certificate with a common name. Members may take it as a user name, and all clients would then be that user.
fn check_common_name(tls: &TlsSettings) -> Result<(), String> {
    let Some(file) = &tls.cert_file else { return Ok(()) };
    // An unreadable file is reported later, when the certificate is loaded.
    let Ok(pem) = read_file(file) else { return Ok(()) };
    let Ok(certificate) = CertificateDer::from_pem_slice(&pem) else { return Ok(()) };
    match CertificateNames::read(&certificate) {
        Some(names) if !names.common_name.is_empty() => {
            Err(format!("cert has non empty Common Name ({}): {}", names.common_name, file.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(line: &str) -> Result<Settings, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        resolve(&Values::read(&FLAGS.iter().collect::<Vec<_>>(), &words).expect("good flags"))
    }

    #[test]
    fn errors_have_etcds_texts() {
        for (line, expected) in [
            ("--resolver-prefix=a", "invalid resolver-ttl 0"),
            ("--resolver-ttl=1", "invalid resolver-prefix \"\""),
            ("--resolver-prefix=a --resolver-ttl=1 --advertise-client-url=", "invalid advertise-client-url \"\""),
            (
                "--auto-tls --self-signed-cert-validity=0",
                "selfSignedCertValidity is invalid,it should be greater than 0",
            ),
            (
                "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
                "min version (TLS1.3) is greater than max version (TLS1.2)",
            ),
            (
                "--tls-min-version=TLS1.3 --listen-cipher-suites=TLS_AES_128_GCM_SHA256",
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
            ("--cert-file=a", "KeyFile and CertFile must both be present[key: , cert: a]"),
        ] {
            assert_eq!(resolved(line).err().as_deref(), Some(expected), "{line}");
        }
        assert!(resolved("--experimental-leasing-prefix=x").is_err_and(|reason| reason.contains("is not served")));
        assert!(resolved("--tls-min-version=x").is_err_and(|reason| reason.starts_with("tls-min-version is invalid")));
    }

    #[test]
    fn defaults_are_etcds() {
        let settings = resolved("").expect("good");
        assert_eq!(settings.listen.to_string(), "http://127.0.0.1:23790");
        assert_eq!(settings.endpoints[0].to_string(), "http://127.0.0.1:2379");
        assert_eq!((settings.request_bytes_max, settings.response_bytes_max), (1_572_864, i32::MAX as usize));
        let encrypted = resolved("--insecure-skip-tls-verify --endpoints a:1,http://b:2").expect("good");
        let endpoints: Vec<String> = encrypted.endpoints.iter().map(Address::to_string).collect();
        assert_eq!(endpoints, ["https://a:1", "http://b:2"]);
        assert!(FLAGS.is_sorted_by_key(|flag| flag.name));
    }
}
