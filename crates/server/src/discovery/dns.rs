//! `--discovery-srv`: finds the initial members in a domain's SRV records.
//!
//! As in etcd, the record that resolves to this member's URL gets its name, and the other members get numbers as names.

use super::is_auto;
use anyhow::{anyhow, ensure};
use quorate_dns::Srv;
use quorate_go_compat::urls::parse as parse_url;
use quorate_server_config::{ClusterSettings, parse_cluster};
use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

/// The DNS lookups of discovery, which tests replace.
pub(super) trait Resolver {
    /// Returns the SRV records of a name.
    fn look_up(&self, name: &str) -> Result<Vec<Srv>, String>;
    /// Resolves a host and port to one address.
    fn resolve(&self, host: &str, port: u16) -> Result<SocketAddr, String>;
}

pub(super) struct SystemResolver;

impl Resolver for SystemResolver {
    fn look_up(&self, name: &str) -> Result<Vec<Srv>, String> {
        quorate_dns::look_up(name)
    }

    fn resolve(&self, host: &str, port: u16) -> Result<SocketAddr, String> {
        let found = (host, port).to_socket_addrs().map_err(|error| format!("lookup {host}: {error}"))?;
        let found: Vec<SocketAddr> = found.collect();
        // As in Go, an IPv4 address is preferred.
        let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
        first.copied().ok_or_else(|| format!("lookup {host}: no such host"))
    }
}

/// Returns the members by name, each with its sorted peer URLs.
pub(super) fn find_members(
    config: &ClusterSettings,
    domain: &str,
    service_name: &str,
    resolver: &impl Resolver,
) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let suffix = if service_name.is_empty() { String::new() } else { format!("-{service_name}") };
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for (service, scheme) in [("etcd-server-ssl", "https"), ("etcd-server", "http")] {
        let service = format!("{service}{suffix}");
        match find_service(config, domain, &service, scheme, resolver) {
            Ok(members) => {
                tracing::info!(
                    "service-scheme" = scheme,
                    "service-name" = service,
                    "discovery-srv" = domain,
                    "found-cluster" = members.join(","),
                    "found members by DNS"
                );
                found.extend(members);
            }
            Err(reason) => failures.push(reason),
        }
    }

    if found.is_empty() {
        return Err(anyhow!("error setting up initial cluster: {}", failures.join("\n")));
    }
    let members = parse_cluster(&found.join(",")).map_err(|reason| anyhow!(reason))?;
    ensure!(
        members.contains_key(&config.name),
        "error setting up initial cluster: cannot find local etcd member {:?} in SRV records: none of {} is where \
         --initial-advertise-peer-urls ({}) leads to",
        config.name,
        members.values().flatten().cloned().collect::<Vec<_>>().join(","),
        config.initial_advertise_peer_urls.join(",")
    );
    Ok(members)
}

fn find_service(
    config: &ClusterSettings,
    domain: &str,
    service: &str,
    scheme: &str,
    resolver: &impl Resolver,
) -> Result<Vec<String>, String> {
    let mut own = Vec::new();
    for url in &config.initial_advertise_peer_urls {
        let address = parse_url(url)?;
        own.push((resolver.resolve(&address.host, address.port)?, address.scheme, url));
    }

    let failed = |reason: String| format!("error querying DNS SRV records for _{service} {reason}");
    let records = resolver.look_up(&format!("_{service}._tcp.{domain}")).map_err(failed)?;
    let (mut members, mut failure, mut unnamed) = (Vec::new(), String::new(), 0);
    for Srv { port, target, .. } in records {
        let host = target.trim_end_matches('.');
        let address = match resolver.resolve(host, port) {
            Ok(address) => Some(address),
            // A member whose name does not resolve at the moment may still have data, so `auto` must wait for its report.
            Err(_) if is_auto(config) => None,
            Err(reason) => {
                failure = reason;
                continue;
            }
        };
        let host_port = quorate_dns::authority(host, port);
        let name = match own.iter().find(|(own, _, _)| Some(*own) == address) {
            Some((_, own_scheme, url)) if own_scheme != scheme => {
                failure = format!(
                    "bootstrap at {scheme}://{host_port} from DNS for {service} has scheme mismatch with expected \
                     peer {url}"
                );
                continue;
            }
            Some(_) => config.name.clone(),
            None => {
                // This member's name may be a number too, which is then skipped.
                unnamed += if unnamed.to_string() == config.name { 2 } else { 1 };
                (unnamed - 1).to_string()
            }
        };
        members.push(format!("{name}={scheme}://{host_port}"));
    }
    if members.is_empty() && !failure.is_empty() {
        return Err(failed(failure));
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_server_config::{Parsed, parse};

    struct Zone(&'static [(&'static str, &'static str, u16)]);

    impl Resolver for Zone {
        fn look_up(&self, name: &str) -> Result<Vec<Srv>, String> {
            let of = |(service, target, port): &(&str, &str, u16)| {
                let target = format!("{target}.");
                (*service == name).then_some(Srv { priority: 0, weight: 0, port: *port, target })
            };
            let records: Vec<Srv> = self.0.iter().filter_map(of).collect();
            if records.is_empty() { Err(format!("lookup {name}: no such host")) } else { Ok(records) }
        }

        fn resolve(&self, host: &str, port: u16) -> Result<SocketAddr, String> {
            let number = host.trim_start_matches(|letter: char| !letter.is_ascii_digit()).split('.').next();
            let number: u8 = number.and_then(|text| text.parse().ok()).ok_or("no such host")?;
            Ok(SocketAddr::from(([10, 0, 0, number], port)))
        }
    }

    fn find(zone: &Zone, arguments: &[&str]) -> Result<String, String> {
        let arguments: Vec<String> = ["--name=me", "--discovery-srv=example.com"]
            .iter()
            .chain(arguments)
            .map(|text| (*text).to_owned())
            .collect();
        let Ok(Parsed::Run(config)) = parse(&arguments, &[]) else { panic!("good settings") };
        let members = find_members(&config.cluster, "example.com", "", zone).map_err(|error| error.to_string())?;
        Ok(members.iter().map(|(name, urls)| format!("{name}={}", urls.join("|"))).collect::<Vec<_>>().join(","))
    }

    #[test]
    fn auto_counts_a_member_whose_name_has_no_address() {
        const PLAIN: &str = "_etcd-server._tcp.example.com";
        let zone = Zone(&[(PLAIN, "gone", 2380), (PLAIN, "m2", 2380)]);
        let own = "--initial-advertise-peer-urls=http://m2:2380";
        assert_eq!(find(&zone, &[own]).as_deref(), Ok("me=http://m2:2380"));
        let found = find(&zone, &[own, "--name=0", "--initial-cluster-state=auto"]);
        assert_eq!(found.as_deref(), Ok("0=http://m2:2380,1=http://gone:2380"));
    }

    #[test]
    fn the_own_name_goes_with_the_own_address() {
        const PLAIN: &str = "_etcd-server._tcp.example.com";
        let zone =
            Zone(&[(PLAIN, "m1.example.com", 2380), (PLAIN, "m2.example.com", 2380), (PLAIN, "m3.example.com", 2380)]);
        let own = ["--initial-advertise-peer-urls=http://m2:2380"];
        assert_eq!(
            find(&zone, &own).as_deref(),
            Ok("0=http://m1.example.com:2380,1=http://m3.example.com:2380,me=http://m2.example.com:2380")
        );
        let error = find(&zone, &["--initial-advertise-peer-urls=http://m4:2380"]).expect_err("not listed");
        assert!(error.contains("cannot find local etcd member \"me\" in SRV records"), "{error}");
        let error = find(&zone, &["--initial-advertise-peer-urls=https://m2:2380"]).expect_err("another scheme");
        assert!(error.contains("cannot find local etcd member"), "{error}");
        let error = find(&Zone(&[(PLAIN, "m1.example.com", 1)]), &["--initial-advertise-peer-urls=https://m1:1"]);
        assert!(
            error.as_ref().is_err_and(|text| text.contains("has scheme mismatch with expected peer https://m1:1")),
            "{error:?}"
        );
        let error = find(&Zone(&[]), &own).expect_err("no records");
        assert!(
            error.contains("_etcd-server-ssl lookup _etcd-server-ssl._tcp.example.com: no such host\nerror querying"),
            "{error}"
        );
    }
}
