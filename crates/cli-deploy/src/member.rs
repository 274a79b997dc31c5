//! A member as the operator names it, `NAME=HOST[,HOST...]`, its initial configuration, and the lists that name all members.

use super::document::{Document, Entry};
use anyhow::{Context, ensure};
use quorate_dns::authority;
use quorate_go_compat::urls::parse as parse_url;
use std::net::IpAddr;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// The longest common name that X.509 allows.
pub(crate) const NAME_CHARS_MAX: usize = 64;

/// A member that is to be set up.
pub(crate) struct Member {
    pub(crate) name: String,
    /// The first host is used in the member's URLs. Its certificates are valid for all of them.
    pub(crate) hosts: Vec<String>,
}

/// A member as the configuration files of all members name it.
pub(crate) struct MemberEntry {
    pub(crate) name: String,
    pub(crate) peer_urls: String,
    pub(crate) client_urls: String,
    /// The host of its first peer URL.
    pub(crate) host: String,
}

impl Member {
    pub(crate) fn parse(word: &str) -> Result<Self, String> {
        let (name, hosts) =
            word.split_once('=').ok_or_else(|| format!("{word:?} is not NAME=HOST, such as m1=10.0.0.1"))?;

        check_name(name)?;

        let hosts = hosts.split(',').map(parse_host).collect::<Result<Vec<_>, _>>()?;
        if hosts[0].starts_with('*') {
            return Err(format!("the first host of {name} is used in its URLs, so it cannot be a wildcard"));
        }
        Ok(Self { name: name.to_owned(), hosts })
    }

    pub(crate) fn is_on_loopback(&self) -> bool {
        self.hosts[0] == "localhost" || self.hosts[0].parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }

    pub(crate) fn entry(&self) -> MemberEntry {
        let host = &self.hosts[0];
        MemberEntry {
            name: self.name.clone(),
            peer_urls: url(host, PEER_PORT),
            client_urls: url(host, CLIENT_PORT),
            host: host.clone(),
        }
    }

    /// Returns the first version of this member's `member.yaml`.
    pub(crate) fn own_settings(&self) -> Document {
        // A member can listen only on an IP address, and the address of a host name is not known here.
        let host = &self.hosts[0];
        let listening = if host == "localhost" || host.parse::<IpAddr>().is_ok() { host } else { "0.0.0.0" };

        let head = "# The configuration of this member alone. A key here replaces the whole key of cluster.yaml.\n";
        let mut own = Document::read(head).expect("it is a comment");
        let MemberEntry { name, peer_urls, client_urls, .. } = self.entry();
        for (key, value) in [
            ("name", name),
            ("listen-client-urls", url(listening, CLIENT_PORT)),
            ("advertise-client-urls", client_urls),
            ("listen-peer-urls", url(listening, PEER_PORT)),
            ("initial-advertise-peer-urls", peer_urls),
        ] {
            own.set(Entry::new(key, value));
        }
        own
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
    if !is_plain || name.len() > NAME_CHARS_MAX {
        return Err(format!("{name:?} is not a valid member name: use up to 64 letters, digits, '.', '_' and '-'"));
    }
    Ok(())
}

/// Makes `initial-cluster` name all members, and returns the entries that it has lost.
///
/// A machine that loses its disk gets its file again, and with an outdated list it could bootstrap a second cluster.
pub(crate) fn update_initial_cluster(config: &mut Document, cluster: &[MemberEntry]) -> Vec<String> {
    if config.get("initial-cluster").is_none() {
        return Vec::new();
    }
    let entries = peer_entries(cluster);
    let given = config.string("initial-cluster").unwrap_or_default().split(',').map(|entry| entry.trim().to_owned());
    let dropped = given.filter(|entry| !entry.is_empty() && !entries.contains(entry)).collect();
    config.set(Entry::new("initial-cluster", entries.join(",")));
    dropped
}

fn peer_entries(cluster: &[MemberEntry]) -> Vec<String> {
    cluster.iter().flat_map(|member| member.peer_urls.split(',').map(|url| format!("{}={url}", member.name))).collect()
}

fn parse_host(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return match address.is_unspecified() {
            true => Err(format!("{text} is not an address at which others can reach a member")),
            false => Ok(address.to_canonical().to_string()),
        };
    }

    let name = text.strip_suffix('.').unwrap_or(text);
    match rustls::pki_types::DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)) {
        Ok(_) => Ok(name.to_ascii_lowercase()),
        Err(_) => Err(format!("{text:?} is not a host: give an IP address or a DNS name, without a scheme or a port")),
    }
}

fn url(host: &str, port: u16) -> String {
    format!("https://{}", authority(host, port))
}

/// A JSON string is a YAML string, too.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Refuses a cluster in which two members have one name or one address.
pub(crate) fn ensure_distinct(cluster: &[MemberEntry]) -> anyhow::Result<()> {
    for (index, one) in cluster.iter().enumerate() {
        for other in &cluster[..index] {
            ensure!(one.name != other.name, "two members have the name {}", one.name);
            ensure!(
                one.peer_urls != other.peer_urls,
                "{} and {} have the same host: each member needs its own address",
                other.name,
                one.name
            );
        }
    }
    Ok(())
}

impl MemberEntry {
    pub(crate) fn read(name: &str, config: &Document) -> anyhow::Result<Self> {
        let urls = |key: &str| {
            let urls = config.string(key).with_context(|| format!("it lacks {key}"))?;
            let urls: Vec<&str> = urls.split(',').map(str::trim).collect();
            let addresses: Option<Vec<_>> = urls.iter().map(|url| parse_url(url).ok()).collect();
            let first = addresses.with_context(|| format!("{key} is not a list of URLs"))?.remove(0);
            anyhow::Ok((urls.join(","), first.host))
        };
        let ((peer_urls, host), (client_urls, _)) =
            (urls("initial-advertise-peer-urls")?, urls("advertise-client-urls")?);
        Ok(Self { name: name.to_owned(), peer_urls, client_urls, host })
    }
}

/// Returns the first version of `cluster.yaml`.
pub(crate) fn shared_settings(
    cluster: &[MemberEntry],
    token: &str,
    config_dir: &str,
    data_dir: &str,
) -> anyhow::Result<Document> {
    let path = |file: &str| quoted(&format!("{}/{file}", config_dir.trim_end_matches('/')));
    let [ca, server, server_key, peer_ca, peer, peer_key] =
        ["ca.crt", "server.crt", "server.key", "peer-ca.crt", "peer.crt", "peer.key"].map(path);
    let (token, data_dir) = (quoted(token), quoted(data_dir));
    let members = peer_entries(cluster).join(",");

    let text = format!(
        "\
# The configuration of all members. Each key is a flag of `quorate server --help` without its dashes.
# After a change, run `quorate deploy DIRECTORY`. `quorate init DIRECTORY` only generates each member's quorate.yaml.
data-dir: {data_dir}

# This list follows the members' directories.
initial-cluster: {members}
initial-cluster-state: auto
# Keep the token secret.
initial-cluster-token: {token}

# Every client needs a certificate. Its common name is the user.
client-transport-security:
  cert-file: {server}
  key-file: {server_key}
  trusted-ca-file: {ca}
  client-cert-auth: true

# Members have their own CA, so no client can act as a member.
peer-transport-security:
  cert-file: {peer}
  key-file: {peer_key}
  trusted-ca-file: {peer_ca}
  client-cert-auth: true

enable-v2: false

# How much history is kept. Remove these two lines only if a client with the role root compacts the store.
auto-compaction-mode: periodic
auto-compaction-retention: 1h

# Serves /metrics, /readyz and /livez without a certificate, to all who reach this port.
# listen-metrics-urls: http://0.0.0.0:2381
"
    );
    Document::read(&text).context("--config-dir or --data-dir cannot be written as YAML")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_in_a_member_are_named() {
        for (word, reason) in [
            ("m1", "not NAME=HOST"),
            ("=a", "not a valid member name"),
            ("../m1=a", "not a valid member name"),
            ("m1=", "not a host"),
            ("m1=a,", "not a host"),
            ("m1=10.0.0.256", "not a host"),
            ("m1=10.0.0.1:2380", "without a scheme or a port"),
            ("m1=https://a", "without a scheme or a port"),
            ("m1=a\nenable-v2", "not a host"),
            ("m1=0.0.0.0", "not an address"),
            ("m1=*.example.com", "wildcard"),
        ] {
            let refusal = Member::parse(word).err().unwrap_or_default();
            assert!(refusal.contains(reason), "{word}: {refusal}");
        }
    }

    #[test]
    fn the_list_follows_the_members() {
        let [first, second] = ["no=[fd00::1]", "2=M2.example.com.,10.0.0.2"].map(|word| Member::parse(word).unwrap());
        let shared = shared_settings(&[first.entry()], "0123", "/etc/a: b/", "data").unwrap().text();
        let shared = shared.replace("cluster: ", "cluster: gone=http://g:1,");
        let mut shared = Document::read(&shared).unwrap();
        assert_eq!(update_initial_cluster(&mut shared, &[first.entry(), second.entry()]), ["gone=http://g:1"]);

        let text = second.own_settings().merged_over(&shared).bare_text();
        let settings = quorate_yaml::read(&text, quorate_yaml::Dialect::Etcd).unwrap().root.unwrap().value();
        assert_eq!(settings["name"], "2");
        assert_eq!(settings["listen-peer-urls"], "https://0.0.0.0:2380");
        assert_eq!(settings["initial-cluster"], "no=https://[fd00::1]:2380,2=https://m2.example.com:2380");
        assert_eq!(settings["initial-cluster-token"], "0123");
        assert_eq!(settings["peer-transport-security"]["trusted-ca-file"], "/etc/a: b/peer-ca.crt");
    }
}
