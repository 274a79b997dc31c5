//! The gateway and the gRPC proxy, which run in front of a cluster.
//!
//! This module reads their command lines. Neither program stores data.

mod discover;
mod grpc_proxy;
mod tcp;

use discover::discover;
use quorate_daemon::ignore_signals;
use quorate_dns::Srv;
use quorate_go_compat::flags::{Flag, Kind, ParseError, Values};
use quorate_go_compat::flags_help;
use quorate_go_compat::secrets::redact;
use quorate_go_compat::urls::host_and_port;
use quorate_telemetry::logging;
use std::net::ToSocketAddrs;
use std::time::Duration;
use tcp::{Gateway, Remote};

/// `--retry-delay=0` means this, as in etcd.
const RETRY_DELAY_OF_ZERO: Duration = Duration::from_secs(300);

static GATEWAY_FLAGS: [Flag; 7] = [
    Flag::new("discovery-srv", Kind::Text, "DNS domain used to bootstrap initial cluster"),
    Flag::new("discovery-srv-name", Kind::Text, "service name to query when using DNS discovery"),
    Flag::new("endpoints", Kind::Texts, "comma separated etcd cluster endpoints").or("127.0.0.1:2379"),
    Flag::new("insecure-discovery", Kind::Bool, "accept insecure SRV records"),
    Flag::new("listen-addr", Kind::Text, "listen address").or("127.0.0.1:23790"),
    Flag::new("retry-delay", Kind::Duration, "how long a test connection to an endpoint may wait for its answer")
        .or("1m0s"),
    Flag::new(
        "trusted-ca-file",
        Kind::Text,
        "path to the client server TLS CA file for verifying the discovered endpoints when discovery-srv is provided.",
    ),
];

/// Runs the proxy that the first argument names, and returns its exit code. Returns `None` if it names no proxy.
/// `called_as` is the name of this program in the help.
pub fn main(called_as: &str, arguments: &[String]) -> Option<i32> {
    let (name, rest) = arguments.split_first()?;
    let run = match name.as_str() {
        "gateway" => gateway,
        "grpc-proxy" => grpc_proxy::grpc_proxy,
        _ => return None,
    };

    quorate_daemon::raise_open_files();
    Some(run(called_as, rest).err().unwrap_or(0))
}

/// Runs a proxy on this thread, which serves all its connections.
fn block_on(proxy: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(proxy)
}

/// Parses the flags of `etcd PROGRAM start`. For any other command line it prints the help or an error, and returns the exit
/// code.
fn start_flags(
    called_as: &str,
    program: &str,
    start_help: &str,
    flags: &'static [Flag],
    arguments: &[String],
) -> Result<Values, i32> {
    let (about, usage, fault) = match command_index(arguments).filter(|&index| arguments[index] == "start") {
        Some(index) => {
            let flags: Vec<&Flag> = flags.iter().collect();
            let usage =
                format!("Usage:\n  {called_as} {program} start [flags]\n\nFlags:\n{}", flags_help(&flags, "start"));
            match Values::read(&flags, &[&arguments[..index], &arguments[index + 1..]].concat()) {
                Ok(values) => return Ok(values),
                Err(fault) => (start_help.to_owned(), usage, fault),
            }
        }
        None => {
            let usage = format!(
                "Usage:\n  {called_as} {program} [command]\n\nAvailable Commands:\n  start       {start_help}\n\nFlags:\n{}\n\
                 Use \"{called_as} {program} [command] --help\" for more information about a command.\n",
                flags_help(&[], program)
            );
            let fault = match Values::read(&[], arguments).map(|values| values.words.into_iter().next()) {
                Ok(Some(word)) if word != "help" => {
                    ParseError::Message(format!("unknown command {word:?} for \"{called_as} {program}\""))
                }
                Ok(_) => ParseError::Help,
                Err(fault) => fault,
            };
            (format!("{program} related command"), usage, fault)
        }
    };
    match &fault {
        ParseError::Help => print!("{about}\n\n{usage}"),
        ParseError::Message(message) => eprint!("Error: {0}\n{usage}\n{0}\n", redact(message)),
    }
    Err(i32::from(fault != ParseError::Help))
}

/// Returns the index of the first word that is neither a flag nor possibly a flag's value. Only the command determines which
/// flags take a value. So, as in etcd, even a boolean flag such as `--help` before the command consumes the next word.
fn command_index(arguments: &[String]) -> Option<usize> {
    let mut index = 0;
    loop {
        match arguments.get(index)?.as_str() {
            "--" => return None,
            flag if flag.starts_with('-') => index += if flag.contains('=') { 1 } else { 2 },
            "" => index += 1,
            _ => return Some(index),
        }
    }
}

/// `etcd gateway`.
fn gateway(called_as: &str, arguments: &[String]) -> Result<(), i32> {
    let flags = start_flags(called_as, "gateway", "start the gateway", &GATEWAY_FLAGS, arguments)?;
    logging::start_default("info").inspect_err(|message| eprintln!("{message}")).map_err(|_| 1)?;
    block_on(start_gateway(&flags)).inspect_err(|message| println!("{}", redact(message))).map_err(|_| 1)
}

async fn start_gateway(flags: &Values) -> Result<(), String> {
    let listen = flags.text("listen-addr");
    let found = discover(flags, "trusted-ca-file").await?;
    let records = match found.is_empty() {
        false => found.into_iter().map(|found| found.record).collect(),
        true => flags.texts("endpoints").iter().map(|text| parse_endpoint(text)).collect::<Result<Vec<_>, _>>()?,
    };

    let (host, port) = host_and_port(listen).ok_or_else(|| format!("failed to validate listen address: {listen}"))?;
    let listen_addresses = listen.to_socket_addrs().map_err(|_| format!("failed to resolve listen host: {host}"))?;
    let listen_addresses: Vec<_> = listen_addresses.collect();
    for Srv { target, port, .. } in &records {
        let resolved = (target.as_str(), *port).to_socket_addrs();
        let mut resolved = resolved.map_err(|_| format!("failed to resolve endpoint host: {target}"))?;
        if let Some(own) = resolved.find(|address| listen_addresses.contains(address)) {
            return Err(format!(
                "SRV or endpoint ({target}:{port}->{own}) should not resolve to the gateway listen addr ({listen})"
            ));
        }
    }

    if records.is_empty() {
        return Err("no endpoints found".to_owned());
    }
    let retry_delay = match flags.duration("retry-delay") {
        Duration::ZERO => RETRY_DELAY_OF_ZERO,
        delay => delay,
    };

    ignore_signals().map_err(|error| error.to_string())?;
    let listener = quorate_net::listen::listen_tcp(host, port).map_err(|error| quorate_daemon::reason(&error))?;
    Gateway::new(records.into_iter().map(Remote::new).collect(), retry_delay).run(listener).await;
    Ok(())
}

fn parse_endpoint(text: &str) -> Result<Srv, String> {
    let address = text.trim().split_once("://").map_or(text.trim(), |(_, rest)| rest);
    let address = address.split('/').next().unwrap_or_default();
    let (host, port) = host_and_port(address).ok_or_else(|| format!("error parsing endpoint {address:?}"))?;
    Ok(Srv { priority: 0, weight: 0, port, target: host.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_stand_before_the_command() {
        for (line, expected) in [
            ("start --a=b", Some("b")),
            ("--a=b start c", Some("b")),
            ("--a b start", Some("b")),
            ("-a b start", Some("b")),
            ("--a start", None),
            ("--help start", None),
            ("-- start", None),
            ("stop start", None),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            static FLAGS: [Flag; 1] = [Flag::new("a", Kind::Text, "").short('a')];
            let read = start_flags("etcd", "gateway", "", &FLAGS, &words).ok();
            assert_eq!(read.as_ref().map(|values| values.text("a")), expected, "{line}");
        }
    }

    #[test]
    fn endpoints_lose_their_scheme() {
        for (text, host, port) in [("a:1", "a", 1), ("http://b:2", "b", 2), ("https://[::1]:3/", "::1", 3)] {
            let record = parse_endpoint(text).expect(text);
            assert_eq!((record.target.as_str(), record.port), (host, port));
        }
        assert_eq!(parse_endpoint("a").err().as_deref(), Some("error parsing endpoint \"a\""));
    }
}
