//! The settings as a user meets them: every form of a flag, every error, every source.

use super::checks::resolve;
use super::flag_values::Values;
use super::parse::Parsed;
use super::value::check;
use super::{
    Config, ConfigError, DiscoveryMethod, FLAGS, InitialClusterState, Kind, Support, expectation_text, flags_text,
    parse,
};
use quorate_net::tls::TlsVersion;
use quorate_telemetry::logging::LogFormat;
use std::path::Path;
use std::time::Duration;

fn strings(list: &[&str]) -> Vec<String> {
    list.iter().map(|text| (*text).to_owned()).collect()
}

fn read(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Parsed, ConfigError> {
    let environment: Vec<(String, String)> =
        environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    parse(&strings(arguments), &environment)
}

fn config(arguments: &[&str], environment: &[(&str, &str)]) -> Config {
    match read(arguments, environment) {
        Ok(Parsed::Run(config)) => *config,
        other => panic!("{arguments:?}: {other:?}"),
    }
}

fn error(arguments: &[&str]) -> ConfigError {
    match read(arguments, &[]) {
        Err(error) => error,
        Ok(parsed) => panic!("{arguments:?}: {parsed:?}"),
    }
}

fn settings(text: &str) -> ConfigError {
    ConfigError::Settings(text.to_owned())
}

/// A machine without a way to others has only `localhost` to tell.
#[test]
fn a_wildcard_listener_advertises_a_reachable_address() {
    let told = |arguments: &[&str]| {
        let config = config(arguments, &[]);
        [config.cluster.initial_advertise_peer_urls.join(","), config.clients.advertise_urls.join(",")]
    };
    let [peers, clients] = told(&[
        "--listen-peer-urls=http://0.0.0.0:7000",
        "--listen-client-urls=http://0.0.0.0:7001",
        "--advertise-client-urls=http://localhost:2379",
    ]);
    let host = peers.strip_prefix("http://").and_then(|url| url.strip_suffix(":7000"));
    assert!(host.is_some_and(|host| host != "0.0.0.0") || peers == "http://localhost:2380", "{peers}");
    assert_eq!(clients, host.map_or("http://localhost:2379".to_owned(), |host| format!("http://{host}:7001")));
    let given = ["--listen-peer-urls=http://0.0.0.0:7000", "--initial-advertise-peer-urls=http://here:1"];
    assert_eq!(told(&given)[0], "http://here:1");
}

#[test]
fn a_port_offset_changes_the_default_member() {
    let config = config(&["--port-offset=10"], &[]);
    assert_eq!(
        (config.cluster.name.as_str(), config.directories.data.as_path()),
        ("default-10", Path::new("default-10.etcd"))
    );
    assert_eq!(config.clients.advertise_urls, ["http://localhost:2389"]);
    assert_eq!(config.cluster.initial_cluster["default-10"], ["http://localhost:2390"]);
    assert!(read(&["--port-offset=70000"], &[]).is_err());
}

#[test]
fn without_flags_it_is_etcds_default_member() {
    let config = config(&[], &[]);
    assert_eq!((config.cluster.name.as_str(), config.directories.data.to_str()), ("default", Some("default.etcd")));
    assert_eq!(config.clients.listen_urls[0].to_string(), "http://localhost:2379");
    assert_eq!(config.peers.listen_urls[0].to_string(), "http://localhost:2380");
    assert_eq!(config.cluster.initial_cluster["default"], ["http://localhost:2380"]);
    assert_eq!((config.consensus.heartbeat_interval_ms, config.consensus.election_timeout_ms), (100, 1000));
    assert_eq!(
        (config.consensus.snapshot_count, config.limits.max_txn_ops, config.limits.max_request_bytes),
        (10_000, 128, 1_572_864)
    );
    assert_eq!((config.limits.quota_bytes, config.limits.progress_interval), (2 << 30, Duration::from_secs(600)));
    assert_eq!(config.cluster.initial_cluster_state, InitialClusterState::New);
    assert_eq!(config.log.format, LogFormat::Json);
    assert!(!config.unsafe_no_fsync && config.notes.is_empty());
    assert_eq!(config.cluster.verify_bootstrap(), Ok(()));
}

#[test]
fn every_default_is_a_value_of_its_kind() {
    for flag in FLAGS {
        assert_eq!(check(flag, flag.default), Ok(()), "--{}", flag.name);
        assert!(flag.help.ends_with('.'), "--{}", flag.name);
        assert_eq!(FLAGS.iter().filter(|other| other.name == flag.name).count(), 1, "--{}", flag.name);
    }
}

#[test]
fn flags_are_written_as_gos() {
    for arguments in
        [&["--name", "m0"][..], &["-name", "m0"], &["--name=m0"], &["-name=m0"], &["--name=x", "--name", "m0"]]
    {
        assert_eq!(config(arguments, &[]).cluster.name, "m0", "{arguments:?}");
    }
    for (arguments, expected) in [
        (&["--unsafe-no-fsync"][..], true),
        (&["--unsafe-no-fsync=true"], true),
        (&["-unsafe-no-fsync=T"], true),
        (&["--unsafe-no-fsync=false"], false),
        (&["--unsafe-no-fsync=0"], false),
        (&["--unsafe-no-fsync", "--name", "false"], true),
    ] {
        assert_eq!(config(arguments, &[]).unsafe_no_fsync, expected, "{arguments:?}");
    }
}

#[test]
fn values_are_read_as_gos_and_etcds() {
    let config = config(
        &[
            "-v",
            "--force=5",
            "--max-txn-ops=0x10",
            "--snapshot-count=1_000",
            "--log-level=DEBUG",
            "--listen-peer-urls=",
            "--auto-compaction-retention=",
            "--watch-progress-notify-interval=0",
            "--v2-deprecation=gone,write-only",
        ],
        &[],
    );
    assert_eq!(
        (config.limits.max_txn_ops, config.consensus.snapshot_count, config.log.level.as_str()),
        (16, 1000, "debug")
    );
    assert_eq!(config.peers.listen_urls[0].to_string(), "http://localhost:2380");
    assert_eq!(config.limits.progress_interval, Duration::from_secs(600));
}

#[test]
fn a_wrong_value_is_answered_with_what_is_expected() {
    let ConfigError::Usage { flag: Some(flag), .. } = error(&["--initial-cluster-state=old"]) else {
        panic!("no flag")
    };
    assert!(expectation_text(flag).starts_with("--initial-cluster-state takes one of new, existing, auto: "));
}

#[test]
fn errors_are_in_etcds_words() {
    for (arguments, expected) in [
        (&["--nosuchflag"][..], "flag provided but not defined: -nosuchflag"),
        (&["-x=1"], "flag provided but not defined: -x"),
        (&["--name"], "flag needs an argument: -name"),
        (&["---name=x"], "bad flag syntax: ---name=x"),
        (&["--=x"], "bad flag syntax: --=x"),
        (&["--snapshot-count=abc"], "invalid value \"abc\" for flag -snapshot-count: parse error"),
        (&["--snapshot-count=-1"], "invalid value \"-1\" for flag -snapshot-count: parse error"),
        (
            &["--snapshot-count=99999999999999999999"],
            "invalid value \"99999999999999999999\" for flag -snapshot-count: value out of range",
        ),
        (&["--quota-backend-bytes="], "invalid value \"\" for flag -quota-backend-bytes: parse error"),
        (&["--unsafe-no-fsync=maybe"], "invalid boolean value \"maybe\" for -unsafe-no-fsync: parse error"),
        (
            &["--watch-progress-notify-interval=5"],
            "invalid value \"5\" for flag -watch-progress-notify-interval: parse error",
        ),
        (&["--initial-cluster-state=old"], "invalid value \"old\" for flag -initial-cluster-state: invalid value"),
        (
            &["--listen-client-urls=foo"],
            "invalid value \"foo\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: foo",
        ),
        (
            &["--listen-client-urls=127.0.0.1:5"],
            "invalid value \"127.0.0.1:5\" for flag -listen-client-urls: parse \"127.0.0.1:5\": first path segment in URL \
             cannot contain colon",
        ),
        (
            &["--listen-client-urls=http://localhost"],
            "invalid value \"http://localhost\" for flag -listen-client-urls: URL address does not have the form \
             \"host:port\": http://localhost",
        ),
        (
            &["--listen-peer-urls=http://localhost:1/x"],
            "invalid value \"http://localhost:1/x\" for flag -listen-peer-urls: URL must not contain a path: \
             http://localhost:1/x",
        ),
        (
            &["--feature-gates=Nonsense=true"],
            "invalid value \"Nonsense=true\" for flag -feature-gates: unrecognized feature gate: Nonsense",
        ),
    ] {
        let ConfigError::Usage { message, .. } = error(arguments) else { panic!("{arguments:?}: no matter of usage") };
        assert_eq!(message, expected, "{arguments:?}");
    }
    for (arguments, expected) in [
        (&["extra"][..], "\"extra\" is not a valid flag"),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            &["--heartbeat-interval=300"],
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
        ),
        (&["--election-timeout=50001"], "--election-timeout[50001ms] is too long, and should be set less than 50000ms"),
        (
            &["--listen-client-urls=http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--initial-advertise-peer-urls=http://:1"],
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        (&["--listen-peer-urls=http://example.com:1"], "expected IP in URL for binding (http://example.com:1)"),
        (&["--tls-min-version=x"], "unexpected TLS version \"x\" (must be one of: TLS1.2, TLS1.3)"),
        (
            &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            &["--tls-min-version=TLS1.3", "--cipher-suites=TLS_AES_128_GCM_SHA256"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (&["--cipher-suites=x"], "unexpected TLS cipher suite \"x\""),
        (
            &["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://127.0.0.1:1"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            &["--listen-peer-urls=https://127.0.0.1:1"],
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
        ),
        (&["--listen-client-http-urls=http://x:1"], "expected IP in URL for binding (http://x:1)"),
        (
            &["--listen-client-http-urls=https://localhost:2379"],
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url https://localhost:2379",
        ),
        (
            &["--listen-client-http-urls=unixs://x"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url unixs://x with HTTPS scheme",
        ),
        (&["--compact-hash-check-time=0"], "--compact-hash-check-time must be >0 (set to 0s)"),
        (&["--compact-hash-check-time=-90s"], "--compact-hash-check-time must be >0 (set to -1m30s)"),
        (
            &["--discovery=http://a/b", "--discovery-srv=c"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\" or \"discovery-srv\"",
        ),
        (
            &["--initial-cluster=default=http://a:1", "--discovery-srv=c"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (
            &["--auto-tls", "--self-signed-cert-validity=0"],
            "selfSignedCertValidity is invalid,it should be greater than 0",
        ),
    ] {
        assert_eq!(error(arguments), settings(expected), "{arguments:?}");
    }
}

#[test]
fn flags_that_are_unsafe_to_ignore_are_refused() {
    let ConfigError::Settings(text) = error(&["--discovery-proxy=http://x"]) else { panic!("taken") };
    assert!(text.starts_with("--discovery-proxy is not served"), "{text}");
    for flag in FLAGS.iter().filter(|flag| flag.support == Support::Refused) {
        config(&[&format!("--{}={}", flag.name, flag.default)], &[]);
    }
}

#[test]
fn certificates_reach_the_settings() {
    let config = config(
        &[
            "--listen-client-urls=https://127.0.0.1:1,http://127.0.0.1:2",
            "--advertise-client-urls=https://127.0.0.1:1",
            "--cert-file=c",
            "--key-file=k",
            "--trusted-ca-file=a",
            "--client-cert-auth",
            "--client-crl-file=r",
            "--client-cert-allowed-hostname=x,y",
            "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "--tls-max-version=TLS1.2",
            "--listen-peer-urls=https://127.0.0.1:3",
            "--peer-auto-tls",
            "--self-signed-cert-validity=3",
        ],
        &[],
    );
    let client = &config.clients.tls;
    assert_eq!(
        client.to_string(),
        "cert = c, key = k, client-cert=, client-key=, trusted-ca = a, client-cert-auth = true, crl-file = r"
    );
    assert_eq!(client.allowed_hostnames, ["x", "y"]);
    assert_eq!(client.cipher_suites, ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);
    assert_eq!(client.version_max, Some(TlsVersion::Tls12));
    let peer = &config.peers.tls;
    let generated = peer.generated.as_ref().expect("self-made");
    assert!(generated.directory.is_absolute() && generated.directory.ends_with("default.etcd/fixtures/peer"));
    assert_eq!((generated.hosts.as_slice(), generated.validity_years), (&["127.0.0.1".to_owned()][..], 3));
    assert_eq!((peer.allowed_common_names.len(), &peer.cipher_suites), (0, &client.cipher_suites));
    let warnings: Vec<(&str, &str)> = config
        .notes
        .iter()
        .filter(|note| note.is_warning)
        .map(|note| (note.subject.as_str(), note.text.split(" while ").nth(1).unwrap_or("")))
        .collect();
    assert_eq!(
        warnings,
        [
            ("http://127.0.0.1:2", "key and cert files are present; ignoring key and cert files"),
            ("http://127.0.0.1:2", "--client-cert-auth is enabled; ignoring client cert auth for this URL"),
        ]
    );
}

#[test]
fn a_flag_without_effect_is_logged_once() {
    let config = config(&["--backend-batch-limit=5", "--max-snapshots=3", "--pre-vote=true", "--max-wals=5"], &[]);
    let notes: Vec<(bool, &str)> = config.notes.iter().map(|note| (note.is_warning, note.subject.as_str())).collect();
    assert_eq!(notes, [(true, "--max-snapshots"), (false, "--backend-batch-limit")]);
}

#[test]
fn variables_stand_in_for_flags() {
    let config = config(
        &["--name=flag"],
        &[("ETCD_SNAPSHOT_COUNT", "7"), ("ETCD_VERIFY", "all"), ("ETCD_DATA_DIR", ""), ("ETCD_LOG_LEVEL", "WARN")],
    );
    assert_eq!(config.log.level, "warn");
    assert_eq!((config.cluster.name.as_str(), config.consensus.snapshot_count), ("flag", 7));
    assert_eq!(config.directories.data.to_str(), Some("flag.etcd"));
    assert!(config.notes.iter().any(|note| note.is_warning && note.subject == "ETCD_VERIFY"));
    let bad = read(&[], &[("ETCD_SNAPSHOT_COUNT", "abc")]).expect_err("bad");
    assert_eq!(bad, settings("invalid value \"abc\" for ETCD_SNAPSHOT_COUNT: parse error"));
    for value in ["variable", ""] {
        let ConfigError::Settings(text) = read(&["--name=flag"], &[("ETCD_NAME", value)]).expect_err("both") else {
            panic!("a usage error")
        };
        assert!(text.starts_with("conflicting environment variable") && text.ends_with(": ETCD_NAME"), "{text}");
    }
}

struct File(std::path::PathBuf);

impl File {
    fn new(name: &str, text: &str) -> Self {
        let path = std::env::temp_dir().join(format!("quorate-config-{}-{name}", std::process::id()));
        std::fs::write(&path, text).expect("write");
        Self(path)
    }
    fn path(&self) -> &str {
        self.0.to_str().expect("text")
    }
}

impl Drop for File {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

#[test]
fn a_file_beats_flags_and_variables() {
    let file = File::new(
        "yaml",
        "name: 'filed'\ndata-dir:\nheartbeat-interval: 50\nelection-timeout: 500\nquota-backend-bytes: -1\n\
         watch-progress-notify-interval: 600000000000\nlisten-peer-urls: http://127.0.0.1:1,http://127.0.0.1:2\n\
         log-outputs: [stderr, stdout]\nunsafe-no-fsync: true\nclient-transport-security:\n  cert-file:\n  \
         client-cert-auth: false\npeer-transport-security:\n  auto-tls: false\nenable-v9: true\n",
    );
    let config = config(&["--config-file", file.path(), "--name=flag"], &[("ETCD_SNAPSHOT_COUNT", "7")]);
    assert_eq!((config.cluster.name.as_str(), config.directories.data.to_str()), ("filed", Some("filed.etcd")));
    assert_eq!((config.consensus.heartbeat_interval_ms, config.consensus.election_timeout_ms), (50, 500));
    assert_eq!((config.consensus.snapshot_count, config.limits.quota_bytes), (10_000, 0));
    assert_eq!((config.limits.progress_interval, config.peers.listen_urls.len()), (Duration::from_secs(600), 2));
    assert_eq!(config.log.outputs, ["stderr", "stdout"]);
    assert!(config.unsafe_no_fsync);
    assert!(config.notes.iter().any(|note| note.subject == "enable-v9"), "unknown keys are told");
}

/// What etcd's own reader takes, and templates write.
#[test]
fn a_file_may_be_written_as_yaml_1_1() {
    let file = File::new(
        "yaml11",
        "\u{feff}enable-pprof: yes\nstrict-reconfig-check: Off\nunsafe-no-fsync: y\nQuota-Backend-Bytes: 99999999\n\
         Peer-Transport-Security:\n  Client-Cert-Auth: NO\nname: yes\n---\n",
    );
    let config = config(&["--config-file", file.path()], &[]);
    assert!(config.unsafe_no_fsync && !config.cluster.strict_reconfig_check);
    assert_eq!((config.limits.quota_bytes, config.cluster.name.as_str()), (99_999_999, "yes"));
    assert!(!config.notes.iter().any(|note| note.text.contains("unknown key")), "{:?}", config.notes);
}

#[test]
fn a_file_need_not_say_what_to_advertise() {
    let file = File::new("listen", "listen-client-urls: http://127.0.0.1:1\nquota-backend-bytes: 1e9\n");
    let config = config(&["--config-file", file.path()], &[]);
    assert_eq!(
        (config.clients.advertise_urls.as_slice(), config.limits.quota_bytes),
        (&["http://localhost:2379".to_owned()][..], 1_000_000_000)
    );
}

#[test]
fn a_json_file_and_the_variable_that_names_it_work() {
    let file = File::new("json", "{\"name\": \"filed\", \"snapshot-count\": 9}");
    let config = config(&[], &[("ETCD_CONFIG_FILE", file.path())]);
    assert_eq!((config.cluster.name.as_str(), config.consensus.snapshot_count), ("filed", 9));
}

#[test]
fn a_file_names_the_discovery_service_as_etcds_does() {
    let file = File::new(
        "discovery",
        "name: a\ndiscovery-fallback: proxy\nv2-deprecation: not-yet\nsocket-options: {reuse-port: true}\n\
         discovery-config:\n  token: t\n  client:\n    endpoints: [a:1, b:2]\n    dial-timeout: 1000000000\n    \
         secure: {cacert: c}\n    auth: {username: u, password: p}\n",
    );
    let config = config(&["--config-file", file.path()], &[]);
    let DiscoveryMethod::Registry(registry) = config.cluster.discovery else {
        panic!("{:?}", config.cluster.discovery)
    };
    let endpoints: Vec<String> = registry.endpoints.iter().map(ToString::to_string).collect();
    assert_eq!((registry.token.as_str(), endpoints), ("t", vec!["https://a:1".to_owned(), "https://b:2".to_owned()]));
    assert_eq!(registry.dial_timeout, Duration::from_secs(1));
    assert_eq!(registry.user.map(|(name, _)| name).as_deref(), Some("u"));
    assert!(config.operations.socket_reuse_port);
}

/// Each as etcd 3.7's `securityConfig`, `ConfigSpec` and `SocketOpts` call it.
#[test]
fn every_nested_key_of_etcds_file_is_read() {
    let section = "cert-file: c, key-file: k, client-cert-file: cc, client-key-file: ck, client-cert-auth: true, \
                   trusted-ca-file: ca, auto-tls: false, allowed-cn: [a b, c], skip-client-san-verification: true";
    let file = File::new(
        "nested",
        &format!(
            "client-transport-security: {{{section}}}\npeer-transport-security: {{{section}}}\n\
             listen-client-urls: https://127.0.0.1:1\nlisten-peer-urls: https://127.0.0.1:2\n\
             socket-options: {{reuse-port: true, reuse-address: true}}\n\
             discovery-config:\n  token: t\n  client:\n    endpoints: [a:1]\n    request-timeout: 1\n    \
             dial-timeout: 1\n    keepalive-time: 1\n    keepalive-timeout: 1\n    max-request-bytes: 1\n    \
             max-recv-bytes: 1\n    auth: {{username: u, password: p, token: t}}\n    secure: {{cert: c, key: k, \
             cacert: ca, server-name: n, insecure-transport: false, insecure-skip-tls-verify: false}}\n"
        ),
    );
    let given = config(&["--config-file", file.path()], &[]);
    assert!(!given.notes.iter().any(|note| note.text.contains("unknown key")), "{:?}", given.notes);
    for tls in [&given.clients.tls, &given.peers.tls] {
        let files = [&tls.cert_file, &tls.key_file, &tls.client_cert_file, &tls.client_key_file, &tls.trusted_ca_file];
        assert_eq!(
            files.map(|file| file.as_deref().and_then(|path| path.to_str()).unwrap_or("")),
            ["c", "k", "cc", "ck", "ca"]
        );
        assert_eq!(tls.allowed_common_names, ["a b", "c"]);
        assert!(tls.client_cert_auth && tls.skip_client_san_verification);
    }
    let DiscoveryMethod::Registry(registry) = given.cluster.discovery else { panic!("{:?}", given.cluster.discovery) };
    assert_eq!(registry.tls.server_name.as_deref(), Some("n"));
    assert_eq!(registry.auth_token.map(|token| token.0).as_deref(), Some("t"));
    let file = File::new(
        "hostnames",
        "client-transport-security: {allowed-hostname: [a], cert-file: c, trusted-ca-file: ca}\n\
         peer-transport-security: {allowed-hostname: [b, c], trusted-ca-file: ca}\nlisten-client-urls: https://127.0.0.1:1\n\
         ClientTLSInfo: {CRLFile: x}\nPeerTLSInfo: {CRLFile: y}\n",
    );
    let config = config(&["--config-file", file.path()], &[]);
    assert_eq!(
        (&config.clients.tls.allowed_hostnames[..], config.peers.tls.allowed_hostnames.len()),
        (&["a".to_owned()][..], 2)
    );
    assert_eq!(config.clients.tls.crl_file.zip(config.peers.tls.crl_file), Some(("x".into(), "y".into())));
}

/// A setting that is not read may leave a door open: `allowed-hostname` was taken for a typing error once.
#[test]
fn an_unknown_key_in_a_section_about_security_ends_the_start() {
    for text in [
        "client-transport-security: {allowed-hostnme: [a]}",
        "Peer-Transport-Security: {ca-file: a}",
        "PeerTLSInfo: {InsecureSkipVerify: true}",
        "discovery-config: {client: {secure: {ca: a}}}",
        "discovery-config: {client: {auth: {user: a}}}",
    ] {
        let file = File::new("security", text);
        let ConfigError::Settings(reason) = error(&["--config-file", file.path()]) else { panic!("{text}") };
        assert!(reason.contains("unknown key in a section about security"), "{text}: {reason}");
    }
    let file = File::new("elsewhere", "socket-options: {reuse-prt: true}\ndiscovery-config: {clint: a}\n");
    assert_eq!(config(&["--config-file", file.path()], &[]).notes.len(), 2, "only told");
}

#[test]
fn a_wrong_file_says_what_is_wrong() {
    for (name, text, expected) in [
        ("duration", "watch-progress-notify-interval: 10m", "expected whole nanoseconds"),
        ("value", "snapshot-count: abc", "snapshot-count: parse error"),
        ("list", "- a", "expected keys and values"),
        (
            "commas",
            "client-transport-security: {allowed-cn: ['a,b']}",
            "allowed-cn: expected a list of texts without commas",
        ),
        (
            "twice",
            "client-transport-security: {allowed-hostname: [a], client-cert-allowed-hostname: b}",
            "client-transport-security.client-cert-allowed-hostname: this setting is also given elsewhere",
        ),
        ("section", "discovery-config: {client: [a:1]}", "discovery-config.client: expected keys and values"),
        ("tls", "tls-min-version: TLS1.1", "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"),
    ] {
        let file = File::new(name, text);
        let ConfigError::Settings(text) = error(&["--config-file", file.path()]) else { panic!("{name}") };
        assert!(text.contains(expected), "{name}: {text}");
    }
    assert!(matches!(error(&["--config-file", "/nonexistent/file"]), ConfigError::Settings(_)));
}

#[test]
fn the_cluster_must_name_this_member_as_it_is_advertised() {
    let bootstrap = |arguments: &[&str]| config(arguments, &[]).cluster.verify_bootstrap();
    let cluster = "--initial-cluster=a=http://127.0.0.1:1,a=http://127.0.0.1:2,b=http://127.0.0.1:3";
    let advertise = "--initial-advertise-peer-urls=http://127.0.0.1:2,http://127.0.0.1:1";
    assert_eq!(bootstrap(&["--name=a", cluster, advertise]), Ok(()));
    assert_eq!(
        bootstrap(&["--name=c", cluster, advertise]),
        Err("couldn't find local name \"c\" in the initial cluster configuration".to_owned())
    );
    assert_eq!(
        bootstrap(&["--name=a", cluster, "--initial-advertise-peer-urls=http://127.0.0.1:1"]),
        Err("--initial-cluster has a=http://127.0.0.1:2 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:1"
            .to_owned())
    );
    assert_eq!(
        bootstrap(&["--name=b", cluster, "--initial-advertise-peer-urls=http://127.0.0.1:3,http://127.0.0.1:4"]),
        Err("--initial-advertise-peer-urls has http://127.0.0.1:4 but missing from \
             --initial-cluster=b=http://127.0.0.1:3"
            .to_owned())
    );
    let twice = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:1";
    assert_eq!(
        bootstrap(&["--name=a", twice, "--initial-advertise-peer-urls=http://127.0.0.1:1"]),
        Err("initial cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 has duplicate url".to_owned())
    );
}

#[test]
fn help_and_version_are_asked_for_anywhere() {
    assert!(matches!(read(&["--name=x", "--help"], &[]), Ok(Parsed::Help)));
    assert!(matches!(read(&["-h"], &[]), Ok(Parsed::Help)));
    assert!(matches!(read(&["--version"], &[]), Ok(Parsed::Version)));
    assert!(matches!(read(&["--version=false"], &[]), Ok(Parsed::Run(_))));
}

#[test]
fn the_help_names_every_flag_once_in_its_section() {
    let text = flags_text();
    let expected =
        "Member:\n  --name 'default'\n    Name of this member, as it appears in --initial-cluster.\n  --data-dir ''\n";
    assert!(text.contains(expected), "{text}");
    for flag in FLAGS {
        assert_eq!(text.matches(&format!("  --{} '", flag.name)).count(), 1, "--{}", flag.name);
    }
    assert!(text.ends_with('\n') && text.lines().all(|line| line.chars().count() <= 170));
}

#[test]
fn every_served_flag_reaches_the_configuration() {
    // Resolving reads each by its name: one that was renamed in the table alone would panic here.
    let given: Values = FLAGS
        .iter()
        .filter(|flag| flag.support == Support::Served && flag.kind != Kind::Urls)
        .map(|flag| (flag.name, flag.default.to_owned()))
        .collect();
    assert!(resolve(&given, Vec::new()).is_ok());
}

#[test]
fn the_help_has_each_section_once() {
    let text = flags_text();
    let mut titles: Vec<&str> = text.lines().filter(|line| !line.is_empty() && !line.starts_with(' ')).collect();
    titles.sort_unstable();
    assert!(titles.windows(2).all(|pair| pair[0] != pair[1]), "{titles:?}");
}

#[test]
fn the_experimental_flags_of_older_manifests_have_their_effect() {
    let words = ["--experimental-initial-corrupt-check", "--experimental-watch-progress-notify-interval=5s"];
    let Ok(Parsed::Run(config)) = parse(&words.map(str::to_owned), &[]) else { panic!("they are refused") };
    assert!(config.integrity.initial_check);
    assert_eq!(config.limits.progress_interval.as_secs(), 5);
    assert!(parse(&["--experimental-nonsense".to_owned()], &[]).is_err());
}

#[test]
fn the_checks_for_corruption_follow_their_flags() {
    let checks = |arguments: &[&str]| {
        let integrity = config(arguments, &[]).integrity;
        (integrity.digest_interval.as_secs(), integrity.scrub_bytes_per_second)
    };
    assert_eq!(checks(&[]), (10, 8 << 20));
    assert_eq!(checks(&["--quorate-digest-interval=3s", "--quorate-scrub-rate=100"]), (3, 100 << 20));
    assert_eq!(checks(&["--quorate-digest-interval=0", "--quorate-scrub-rate=0"]), (0, 0));

    // Either of etcd's checks keeps the comparison on.
    assert_eq!(checks(&["--quorate-digest-interval=0", "--corrupt-check-time=5m"]).0, 300);
    assert_eq!(checks(&["--quorate-digest-interval=0", "--feature-gates=CompactHashCheck=true"]).0, 60);
}

#[test]
fn the_images_retention_is_only_a_default_for_new_data() {
    let image = [("QUORATE_DEFAULT_RETENTION", "24h")];
    let of_flag = |flag: &str| config(&[flag], &[]).operations.new_data_compaction;
    let in_image = |arguments: &[&str]| config(arguments, &image).operations;

    assert!(in_image(&[]).auto_compaction.is_none() && in_image(&[]).new_data_compaction.is_some());
    assert_eq!(in_image(&[]).new_data_compaction, of_flag("--quorate-new-data-retention=24h"));
    let shorter = "--quorate-new-data-retention=1h";
    assert_eq!(in_image(&[shorter]).new_data_compaction, of_flag(shorter));
    assert_eq!(in_image(&["--auto-compaction-retention=0"]).new_data_compaction, None);
}

#[test]
fn the_discovery_service_gets_its_timeouts() {
    let timeouts = |flags: &[&str]| {
        let arguments = [&["--discovery-token=t", "--discovery-endpoints=http://127.0.0.1:1"], flags].concat();
        let DiscoveryMethod::Registry(registry) = config(&arguments, &[]).cluster.discovery else {
            panic!("{flags:?}")
        };
        let pings = registry.keep_alive.map(|(interval, timeout)| (interval.as_secs(), timeout.as_secs()));
        (registry.request_timeout.as_secs(), pings)
    };
    assert_eq!(timeouts(&[]), (5, Some((2, 6))));
    let given = ["--discovery-request-timeout=7s", "--discovery-keepalive-time=8s", "--discovery-keepalive-timeout=9s"];
    assert_eq!(timeouts(&given), (7, Some((8, 9))));
    assert_eq!(timeouts(&["--discovery-keepalive-time=0"]), (5, None));
}
