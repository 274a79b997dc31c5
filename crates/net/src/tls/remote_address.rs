//! Checks that a peer's certificate names the address from which the peer connects, as etcd does.

use super::certificate::CertificateNames;
use crate::socket::RemoteAddr;
use std::net::IpAddr;

/// The DNS lookups that the check needs.
pub(super) trait Resolver {
    /// Returns the names of an address, by a reverse lookup.
    async fn names_of(&self, address: IpAddr) -> Vec<String>;
    /// Returns the addresses of a name.
    async fn addresses_of(&self, name: &str) -> Result<Vec<IpAddr>, String>;
}

/// The operating system's resolver.
pub(super) struct SystemResolver;

impl Resolver for SystemResolver {
    async fn names_of(&self, address: IpAddr) -> Vec<String> {
        // The system knows all sources of names, but gives only the first name. Without one, a second lookup would only wait again.
        let look_up = move || match dns_lookup::lookup_addr(&address) {
            Ok(first) => [vec![first], quorate_dns::names_of(address)].concat(),
            Err(_) => Vec::new(),
        };
        tokio::task::spawn_blocking(look_up).await.unwrap_or_default()
    }

    async fn addresses_of(&self, name: &str) -> Result<Vec<IpAddr>, String> {
        match tokio::net::lookup_host((name, 0)).await {
            Ok(addresses) => Ok(addresses.map(|address| address.ip()).collect()),
            Err(_) => Err(format!("lookup {name}: no such host")),
        }
    }
}

/// Checks that one of the certificate's alternative names matches `remote`. The error text is etcd's. A certificate
/// without alternative names passes.
pub(super) async fn check(
    names: &CertificateNames,
    remote: RemoteAddr,
    resolver: &impl Resolver,
) -> Result<(), String> {
    if names.ip_addresses.is_empty() && names.dns_names.is_empty() {
        return Ok(());
    }
    let RemoteAddr::Ip(remote) = remote else { return Err(format!("address {remote}: missing port in address")) };
    let remote = remote.ip().to_canonical();
    let host = remote.to_string();
    if !names.ip_addresses.is_empty() {
        match names.verify_hostname(&host) {
            Ok(()) => return Ok(()),
            Err(reason) if names.dns_names.is_empty() => return Err(reason),
            Err(_) => {}
        }
    }
    let mut lookup_error = String::new();
    let known_as = resolver.names_of(remote).await;
    for known in &known_as {
        let known = known.strip_suffix('.').unwrap_or(known);
        let is_meant = |name: &String| match name.strip_prefix('*') {
            Some(rest) if rest.starts_with('.') => known.ends_with(rest),
            _ => name == known,
        };
        if names.dns_names.iter().any(is_meant) {
            return Ok(());
        }
    }
    for name in names.dns_names.iter().filter(|name| !name.starts_with("*.")) {
        match resolver.addresses_of(name).await {
            Ok(addresses) if addresses.iter().any(|address| address.to_canonical() == remote) => return Ok(()),
            Ok(_) => {}
            Err(reason) => lookup_error = format!(" ({reason})"),
        }
    }
    let quoted: Vec<String> = names.dns_names.iter().map(|name| format!("{name:?}")).collect();
    Err(format!("tls: {host:?} does not match any of DNSNames [{}]{lookup_error}", quoted.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 10.0.0.1 is `a.test` both ways; `b.test` leads to 10.0.0.2, which has no name.
    struct Fixed;

    impl Resolver for Fixed {
        async fn names_of(&self, address: IpAddr) -> Vec<String> {
            if address == IpAddr::from([10, 0, 0, 1]) { vec!["a.test.".to_owned()] } else { Vec::new() }
        }

        async fn addresses_of(&self, name: &str) -> Result<Vec<IpAddr>, String> {
            match name {
                "a.test" => Ok(vec![IpAddr::from([10, 0, 0, 1])]),
                "b.test" => Ok(vec![IpAddr::from([10, 0, 0, 2])]),
                _ => Err(format!("lookup {name}: no such host")),
            }
        }
    }

    #[tokio::test]
    async fn names_must_lead_to_the_address() {
        let one = IpAddr::from([10, 0, 0, 1]);
        let two = IpAddr::from([10, 0, 0, 2]);
        for (dns_names, ip_addresses, remote, expected) in [
            (&[][..], &[][..], one, Ok(())),
            (&[], &[one], one, Ok(())),
            (&[], &[one], two, Err("x509: certificate is valid for 10.0.0.1, not 10.0.0.2")),
            (&["a.test"], &[], one, Ok(())),
            (&["*.test"], &[], one, Ok(())),
            (&["b.test"], &[], two, Ok(())),
            (&["b.test"], &[one], two, Ok(())),
            (&["*.test"], &[], two, Err("tls: \"10.0.0.2\" does not match any of DNSNames [\"*.test\"]")),
            (
                &["a.test", "b.test"],
                &[],
                IpAddr::from([10, 0, 0, 3]),
                Err("tls: \"10.0.0.3\" does not match any of DNSNames [\"a.test\" \"b.test\"]"),
            ),
            (
                &["c.test"],
                &[],
                one,
                Err("tls: \"10.0.0.1\" does not match any of DNSNames [\"c.test\"] (lookup c.test: no such host)"),
            ),
        ] {
            let names = CertificateNames {
                dns_names: dns_names.iter().map(|&name: &&str| name.to_owned()).collect(),
                ip_addresses: ip_addresses.to_vec(),
                ..CertificateNames::default()
            };
            let from = RemoteAddr::Ip((remote, 2380).into());
            assert_eq!(check(&names, from, &Fixed).await, expected.map_err(str::to_owned), "{dns_names:?} {remote}");
        }
    }
}
