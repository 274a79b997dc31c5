//! Parses an endpoint into its address and its use of TLS.
//!
//! The scheme decides between plain and TLS. Without a scheme, the settings decide.

use std::path::PathBuf;

use quorate_go_compat::quote;
use quorate_go_compat::urls::Address;

use super::connect;
use super::tls::{Tls, TlsFiles};

/// The authority in requests to a server without a host name, such as one behind a Unix socket.
pub(super) const NO_HOST: &str = "localhost";

/// Where an endpoint listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `host:port`, as it was typed.
    Tcp(String),
    /// A socket in the file system.
    Unix(PathBuf),
}

/// Whether connections to an endpoint use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TlsUse {
    /// TLS is never used, whatever the flags say.
    Never,
    /// TLS is used if any TLS flag is set.
    IfConfigured,
    /// TLS is always used. Without TLS flags, the system's CAs are trusted.
    Always,
}

/// An endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub location: Location,
    /// The authority in requests.
    pub name: String,
    /// The name that the server's certificate must have.
    pub(super) host_name: String,
    tls_use: TlsUse,
}

impl Target {
    fn new(location: Location, name: String, tls_use: TlsUse) -> Self {
        Self { location, host_name: host_name(&name).to_owned(), name, tls_use }
    }

    /// Parses an endpoint from a command line. Fails if its scheme is unknown.
    pub fn read(endpoint: &str) -> Result<Self, String> {
        for (scheme, tls_use) in [("unix:", TlsUse::IfConfigured), ("unixs:", TlsUse::Always)] {
            // The path may follow without slashes of its own.
            if let Some(path) = endpoint.strip_prefix(scheme) {
                let path = path.strip_prefix("//").unwrap_or(path);
                let name = path.rsplit('/').next().unwrap_or_default().to_owned();
                return Ok(Self::new(Location::Unix(path.into()), name, tls_use));
            }
        }
        let tcp = |host: &str, tls_use| Self::new(Location::Tcp(host.to_owned()), host.to_owned(), tls_use);
        match endpoint.split_once("://") {
            None => Ok(tcp(endpoint, TlsUse::IfConfigured)),
            Some(("http", rest)) => Ok(tcp(host(rest), TlsUse::Never)),
            Some(("https", rest)) => Ok(tcp(host(rest), TlsUse::Always)),
            Some(_) => {
                let quoted = quote(endpoint.as_bytes());
                Err(format!("endpoint {quoted}: the scheme must be http, https, unix, or unixs"))
            }
        }
    }
}

impl From<&Address> for Target {
    fn from(address: &Address) -> Self {
        let (location, name) = if address.is_unix() {
            (Location::Unix(address.host.clone().into()), NO_HOST.to_owned())
        } else {
            let authority = quorate_dns::authority(&address.host, address.port);
            (Location::Tcp(authority.clone()), authority)
        };
        let tls_use = if address.is_encrypted() { TlsUse::Always } else { TlsUse::Never };
        Self { location, name, host_name: connect::host_name(address).to_owned(), tls_use }
    }
}

/// The endpoints of one tool. As in etcd's client, the first one decides for all whether TLS is used.
#[derive(Clone, Debug)]
pub struct Endpoints {
    pub targets: Vec<Target>,
    pub tls: Option<Tls>,
}

impl Endpoints {
    /// Parses endpoints. `tls` is the configuration from the TLS flags, if any is set.
    pub fn read(endpoints: &[String], tls: Option<&Tls>) -> Result<Self, String> {
        let targets: Vec<Target> = endpoints.iter().map(|endpoint| Target::read(endpoint)).collect::<Result<_, _>>()?;
        let tls = match (targets.first().map(|target| target.tls_use), tls) {
            (Some(TlsUse::Never) | None, _) => None,
            (Some(TlsUse::Always), None) => Some(Tls::read(&TlsFiles::default())?),
            (Some(TlsUse::Always | TlsUse::IfConfigured), tls) => tls.cloned(),
        };
        Ok(Self { targets, tls })
    }
}

/// Returns a name without its port, without the brackets of an IPv6 address and without a domain's last dot.
fn host_name(name: &str) -> &str {
    let host = match name.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') && (!host.contains(':') || host.ends_with(']')) => host,
        _ => name,
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.strip_suffix('.').unwrap_or(host)
}

/// Returns the host and port in the text that follows a URL's scheme.
fn host(rest: &str) -> &str {
    let authority = rest.split(['/', '?', '#']).next().unwrap_or(rest);
    // etcd's client ignores credentials here, and they must not reach the resolver.
    authority.rsplit('@').next().unwrap_or(authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints() {
        use TlsUse::{Always, IfConfigured, Never};
        let check = |endpoint: &str, location: Location, name: &str, tls_use| {
            let target = Target::read(endpoint).expect(endpoint);
            assert_eq!(
                (&target.location, &*target.host_name, target.tls_use),
                (&location, name, tls_use),
                "{endpoint}"
            );
        };
        let tcp = |host: &str| Location::Tcp(host.to_owned());
        let unix = |path: &str| Location::Unix(path.into());
        check("127.0.0.1:2379", tcp("127.0.0.1:2379"), "127.0.0.1", IfConfigured);
        check("localhost", tcp("localhost"), "localhost", IfConfigured);
        check("[::1]:2379", tcp("[::1]:2379"), "::1", IfConfigured);
        check("http://a:1/path", tcp("a:1"), "a", Never);
        check("https://a.b:1", tcp("a.b:1"), "a.b", Always);
        check("https://a.b.:1", tcp("a.b.:1"), "a.b", Always);
        check("unix:///run/s.sock", unix("/run/s.sock"), "s.sock", IfConfigured);
        check("unix:s.sock", unix("s.sock"), "s.sock", IfConfigured);
        check("unixs://localhost:m1", unix("localhost:m1"), "localhost", Always);
        assert!(Target::read("ftp://a").expect_err("no such scheme").contains("the scheme must be"));
    }

    #[test]
    fn an_address_from_the_flags_of_a_server() {
        let target = |url: &str| Target::from(&quorate_go_compat::urls::parse_endpoint(url, false).expect("valid"));
        assert_eq!(target("https://[::1]:2"), Target::read("https://[::1]:2").expect("valid"));
        assert_eq!(target("a.b:1"), Target::read("http://a.b:1").expect("valid"));

        let unix = target("unixs:///run/m1:0");
        assert_eq!(unix.location, Location::Unix("/run/m1:0".into()));
        assert_eq!((&*unix.name, &*unix.host_name, unix.tls_use), ("localhost", "m1", TlsUse::Always));
    }

    fn read(endpoints: &[&str], tls: Option<&Tls>) -> Result<Endpoints, String> {
        let endpoints: Vec<String> = endpoints.iter().map(|&endpoint| endpoint.to_owned()).collect();
        Endpoints::read(&endpoints, tls)
    }

    #[test]
    fn the_first_endpoint_decides_whether_all_use_tls() {
        let tls = Tls::read(&Default::default()).expect("nothing to read");
        let uses_tls = |endpoints: &[&str], tls| read(endpoints, tls).expect("readable").tls.is_some();
        assert!(!uses_tls(&["a:1", "https://b:1"], None));
        assert!(uses_tls(&["https://b:1", "a:1"], None));
        assert!(uses_tls(&["a:1", "http://b:1"], Some(&tls)));
        assert!(!uses_tls(&["http://b:1", "a:1"], Some(&tls)));
        assert!(read(&["a:1", "ftp://b"], None).is_err());
    }
}
