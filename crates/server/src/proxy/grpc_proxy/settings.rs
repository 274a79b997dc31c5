//! The command line of `etcd grpc-proxy start`: etcd's flags, and every rule between them.

use quorate_net::connection::ConnectionSettings;
use quorate_net::tls::{CertificateNames, GeneratedCertificate, TlsSettings, TlsVersion, check_suite_names};
use quorate_text::flags::{self, Fault, Kind, Values};
use quorate_text::urls::parse_endpoint;
use quorate_text::urls::{Address, parse as parse_url};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

/// A flag as the help lists it.
struct Flag {
    flag: flags::Flag,
    /// What the help calls its value, and its default; empty: none.
    value: &'static str,
    default: &'static str,
}

const fn flag(name: &'static str, kind: Kind, value: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { flag: flags::Flag::new(name, kind, help), value, default }
}

const DEFAULT_ADDRESS: &str = "127.0.0.1:23790";
const SEND_BYTES_MAX_DEFAULT: i64 = 1_572_864;

/// Sorted by name, as in the help.
#[rustfmt::skip]
static FLAGS: &[Flag] = &[
    flag("advertise-client-url", Kind::Text, "string", "\"127.0.0.1:23790\"", "where clients reach this proxy; they are told of it instead of the members"),
    flag("auto-tls", Kind::Bool, "", "", "serve clients with a self-made certificate, kept in DATA-DIR/fixtures/proxy"),
    flag("cacert", Kind::Text, "string", "", "authorities of the members' certificates"),
    flag("cert", Kind::Text, "string", "", "certificate shown to the members; it must have no common name, which would be every client's user"),
    flag("cert-file", Kind::Text, "string", "", "certificate shown to clients"),
    flag("client-crl-file", Kind::Text, "string", "", "revocation list for clients' certificates"),
    flag("data-dir", Kind::Text, "string", "\"default.proxy\"", "folder of the self-made certificate"),
    flag("debug", Kind::Bool, "", "", "log more"),
    flag("dial-keepalive-time", Kind::Duration, "duration", "10s", "interval of pings to a member while something is asked of it (0: none)"),
    flag("dial-keepalive-timeout", Kind::Duration, "duration", "20s", "longest wait for the answer to such a ping"),
    flag("discovery-srv", Kind::Text, "string", "", "domain whose DNS records list the endpoints"),
    flag("discovery-srv-name", Kind::Text, "string", "", "suffix of the DNS service name"),
    flag("enable-pprof", Kind::Bool, "", "", "serve CPU and heap profiles below /debug/pprof/"),
    flag("endpoints", Kind::Text, "strings", "[127.0.0.1:2379]", "endpoints of the cluster, comma separated"),
    flag("endpoints-auto-sync-interval", Kind::Duration, "duration", "", "interval at which the endpoints are taken from the cluster's list of members (0: never)"),
    flag("experimental-enable-grpc-logging", Kind::Bool, "", "", "log every call, without keys and values"),
    flag("experimental-leasing-prefix", Kind::Text, "string", "", "not served: reads from memory on the strength of leases"),
    flag("experimental-serializable-ordering", Kind::Bool, "", "", "never answer a serializable read with an older revision than was answered before"),
    flag("grpc-keepalive-interval", Kind::Duration, "duration", "2h0m0s", "interval of pings to a client (0: none)"),
    flag("grpc-keepalive-min-time", Kind::Duration, "duration", "5s", "shortest interval between a client's pings"),
    flag("grpc-keepalive-timeout", Kind::Duration, "duration", "20s", "longest wait for a client's answer to a ping"),
    flag("insecure-discovery", Kind::Bool, "", "", "use discovered endpoints without a look at their certificates"),
    flag("insecure-skip-tls-verify", Kind::Bool, "", "", "trust any certificate of a member (for tests)"),
    flag("key", Kind::Text, "string", "", "key of --cert"),
    flag("key-file", Kind::Text, "string", "", "key of --cert-file"),
    flag("listen-addr", Kind::Text, "string", "\"127.0.0.1:23790\"", "where clients connect"),
    flag("listen-cipher-suites", Kind::Text, "strings", "", "cipher suites of TLS 1.2 for clients, comma separated"),
    flag("max-concurrent-streams", Kind::Uint, "uint32", "4294967295", "streams that a client may open at once on one connection"),
    flag("max-recv-bytes", Kind::Int, "int", "2147483647", "bytes of one answer of the cluster"),
    flag("max-send-bytes", Kind::Int, "int", "1572864", "bytes of one request to the cluster"),
    flag("metrics-addr", Kind::Text, "string", "", "further URL for /metrics and health"),
    flag("namespace", Kind::Text, "string", "", "prefix of all keys that clients may see, which they see without it"),
    flag("permit-without-stream", Kind::Bool, "", "", "ping members also while nothing is asked of them"),
    flag("resolver-prefix", Kind::Text, "string", "", "prefix below which the proxies of a cluster register, so that clients find all of them"),
    flag("resolver-ttl", Kind::Int, "int", "", "seconds after which a proxy that is gone is no longer listed"),
    flag("self-signed-cert-validity", Kind::Uint, "uint", "1", "years that the certificate of --auto-tls is valid"),
    flag("tls-max-version", Kind::Text, "string", "", "newest version of TLS for clients: TLS1.2 or TLS1.3"),
    flag("tls-min-version", Kind::Text, "string", "\"TLS1.2\"", "oldest version of TLS for clients: TLS1.2 or TLS1.3"),
    flag("trusted-ca-file", Kind::Text, "string", "", "authorities of clients' certificates; clients must show one"),
];

/// The help, in the form of etcd's.
pub(super) fn usage() -> String {
    let mut text = "Usage:\n  etcd grpc-proxy start [flags]\n\nFlags:\n".to_owned();
    let name = |flag: &Flag| format!("--{} {}", flag.flag.name, flag.value).trim_end().to_owned();
    let width = FLAGS.iter().map(|flag| name(flag).len()).max().unwrap_or(0);
    let mut put = |name: &str, help: &str, default: &str| {
        let default = if default.is_empty() { String::new() } else { format!(" (default {default})") };
        writeln!(text, "  {name:width$}   {help}{default}", width = width + 4).expect("a string grows");
    };
    for (at, flag) in FLAGS.iter().enumerate() {
        if at > 0 && FLAGS[at - 1].flag.name < "help" && flag.flag.name > "help" {
            put("-h, --help", "help for start", "");
        }
        put(&format!("    {}", name(flag)), flag.flag.help, flag.default);
    }
    text
}

/// What a proxy is told when it starts.
pub(super) struct Settings {
    pub(super) listen: Address,
    pub(super) listen_metrics: Option<Address>,
    /// For clients; without a certificate there is no TLS.
    pub(super) client_tls: TlsSettings,
    /// For members.
    pub(super) member_tls: TlsSettings,
    pub(super) endpoints: Vec<Address>,
    /// Whether endpoints without a scheme are reached with TLS.
    pub(super) is_encrypted: bool,
    pub(super) sync_interval: Option<Duration>,
    pub(super) keep_alive: Option<(Duration, Duration)>,
    pub(super) pings_idle: bool,
    pub(super) connection: ConnectionSettings,
    pub(super) request_bytes_max: usize,
    pub(super) answer_bytes_max: usize,
    pub(super) namespace: String,
    pub(super) advertised: String,
    pub(super) resolver_prefix: String,
    pub(super) resolver_ttl_seconds: i64,
    pub(super) orders_reads: bool,
    pub(super) logs_calls: bool,
}

/// Reads the arguments.
pub(super) fn read_flags(arguments: &[String]) -> Result<Values, Fault> {
    let flags: Vec<&flags::Flag> = FLAGS.iter().map(|flag| &flag.flag).collect();
    Values::read(&flags, arguments)
}

fn path(flags: &Values, name: &str) -> Option<PathBuf> {
    flags.given(name).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Checks what was given; the error is in etcd's words where etcd has the rule.
pub(super) fn resolve(flags: &Values) -> Result<Settings, String> {
    let text = |name, default| flags.given(name).unwrap_or(default);
    let advertised = text("advertise-client-url", DEFAULT_ADDRESS).to_owned();
    let (prefix, ttl) = (text("resolver-prefix", ""), flags.int("resolver-ttl"));
    if !prefix.is_empty() && ttl < 1 {
        return Err(format!("invalid resolver-ttl {ttl}"));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(format!("invalid resolver-prefix {prefix:?}"));
    }
    if !prefix.is_empty() && advertised.is_empty() {
        return Err(format!("invalid advertise-client-url {advertised:?}"));
    }
    if !text("experimental-leasing-prefix", "").is_empty() {
        return Err("--experimental-leasing-prefix is not served by Quorate, and ignoring it would let other proxies \
                    answer with old values: leave it out"
            .to_owned());
    }
    let member_tls = TlsSettings {
        cert_file: path(flags, "cert"),
        key_file: path(flags, "key"),
        trusted_ca_file: path(flags, "cacert"),
        trusts_everybody: flags.is_set("insecure-skip-tls-verify"),
        ..TlsSettings::default()
    };
    check_common_name(&member_tls)?;
    let is_encrypted = member_tls != TlsSettings::default();
    let client_tls = client_tls(flags)?;
    let scheme = if client_tls.is_empty() { "http" } else { "https" };
    let address =
        |text: &str| parse_url(&format!("{scheme}://{text}")).map_err(|reason| format!("listen-addr: {reason}"));
    let endpoints = text("endpoints", "127.0.0.1:2379").split(',');
    let above_zero = |name, default| match flags.given(name).map_or(default, |_| flags.duration(name)) {
        Duration::ZERO => None,
        duration => Some(duration),
    };
    let defaults = ConnectionSettings::default();
    let streams = u32::try_from(flags.uint("max-concurrent-streams"));
    let bytes = |name, default| match flags.int(name) {
        bytes @ 1.. => usize::try_from(bytes).unwrap_or(usize::MAX),
        _ => usize::try_from(default).unwrap_or(usize::MAX),
    };
    let answer_bytes_max = bytes("max-recv-bytes", i64::from(i32::MAX)).min(i32::MAX as usize);
    Ok(Settings {
        listen: address(text("listen-addr", DEFAULT_ADDRESS))?,
        listen_metrics: match text("metrics-addr", "") {
            "" => None,
            url => Some(parse_url(url).map_err(|reason| format!("metrics-addr: {reason}"))?),
        },
        endpoints: endpoints
            .map(|endpoint| parse_endpoint(endpoint, is_encrypted))
            .collect::<Result<_, _>>()
            .map_err(|reason| format!("endpoints: {reason}"))?,
        is_encrypted,
        sync_interval: above_zero("endpoints-auto-sync-interval", Duration::ZERO),
        keep_alive: above_zero("dial-keepalive-time", Duration::from_secs(10)).map(|interval| {
            let timeout = above_zero("dial-keepalive-timeout", Duration::from_secs(20));
            // As in gRPC-Go, which members count on.
            (interval.max(Duration::from_secs(10)), timeout.unwrap_or(Duration::from_secs(20)))
        }),
        pings_idle: flags.is_set("permit-without-stream"),
        connection: ConnectionSettings {
            concurrent_streams_max: streams.ok().filter(|&streams| streams > 0).unwrap_or(u32::MAX),
            keep_alive_interval: above_zero("grpc-keepalive-interval", defaults.keep_alive_interval)
                .map_or(defaults.keep_alive_interval, |interval| interval.max(Duration::from_secs(1))),
            keep_alive_timeout: above_zero("grpc-keepalive-timeout", defaults.keep_alive_timeout)
                .unwrap_or(defaults.keep_alive_timeout),
            ping_interval_min: above_zero("grpc-keepalive-min-time", Duration::from_secs(5))
                .unwrap_or(defaults.ping_interval_min),
        },
        request_bytes_max: bytes("max-send-bytes", SEND_BYTES_MAX_DEFAULT),
        answer_bytes_max,
        namespace: text("namespace", "").to_owned(),
        advertised,
        resolver_prefix: prefix.to_owned(),
        resolver_ttl_seconds: ttl,
        orders_reads: flags.is_set("experimental-serializable-ordering"),
        logs_calls: flags.is_set("experimental-enable-grpc-logging"),
        client_tls,
        member_tls,
    })
}

fn client_tls(flags: &Values) -> Result<TlsSettings, String> {
    let validity_years =
        flags.given("self-signed-cert-validity").map_or(1, |_| flags.uint("self-signed-cert-validity"));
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
        // One file without the other is an error with a reason of its own.
        given.server_files().map_err(|error| error.to_string())?;
        return Ok(given);
    }
    if !flags.is_set("auto-tls") {
        return Ok(common);
    }
    let folder = flags.given("data-dir").unwrap_or("default.proxy");
    let listen = flags.given("listen-addr").unwrap_or(DEFAULT_ADDRESS);
    let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
    let generated = GeneratedCertificate {
        folder: PathBuf::from(folder).join("fixtures").join("proxy"),
        hosts: vec![host.trim_start_matches('[').trim_end_matches(']').to_owned()],
        validity_years,
    };
    Ok(TlsSettings { generated: Some(generated), ..common })
}

/// Members may take the common name for a user's, and all clients would be that user.
fn check_common_name(tls: &TlsSettings) -> Result<(), String> {
    let Some(file) = &tls.cert_file else { return Ok(()) };
    // What is wrong with the file itself is found when it is read for use.
    let Ok(certificate) = CertificateDer::from_pem_file(file) else { return Ok(()) };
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
        resolve(&read_flags(&words).expect("good flags"))
    }

    #[test]
    fn rules_have_etcds_words() {
        for (line, said) in [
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
            assert_eq!(resolved(line).err().as_deref(), Some(said), "{line}");
        }
        assert!(resolved("--experimental-leasing-prefix=x").is_err_and(|reason| reason.contains("is not served")));
        assert!(resolved("--tls-min-version=x").is_err_and(|reason| reason.starts_with("tls-min-version is invalid")));
    }

    #[test]
    fn defaults_are_etcds() {
        let settings = resolved("").expect("good");
        assert_eq!(settings.listen.to_string(), "http://127.0.0.1:23790");
        assert_eq!(settings.endpoints[0].to_string(), "http://127.0.0.1:2379");
        assert_eq!((settings.request_bytes_max, settings.answer_bytes_max), (1_572_864, i32::MAX as usize));
        let encrypted = resolved("--insecure-skip-tls-verify --endpoints a:1,http://b:2").expect("good");
        let endpoints: Vec<String> = encrypted.endpoints.iter().map(Address::to_string).collect();
        assert_eq!(endpoints, ["https://a:1", "http://b:2"]);
        assert!(FLAGS.is_sorted_by_key(|flag| flag.flag.name));
    }
}
