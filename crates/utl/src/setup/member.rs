//! A member as the operator names it, `NAME=HOST[,HOST...]`, and its configuration file.

use super::folder::{Files, Folder};
use anyhow::{Context, ensure};
use quorate_dns::authority;
use quorate_go_compat::urls::parse as parse_url;
use serde_yaml_ng::Value;
use std::net::IpAddr;

pub(super) const CONFIG_FILE: &str = "quorate.yaml";
pub(super) const ENVIRONMENT_FILE: &str = "env";
const ENDPOINTS_EXPORT: &str = "export ETCDCTL_ENDPOINTS=";
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// The longest common name that X.509 allows.
pub(super) const NAME_CHARS_MAX: usize = 64;

/// A member that is to be set up.
pub(super) struct Member {
    pub(super) name: String,
    /// The first host stands in the member's URLs. Its certificates are valid for all of them.
    pub(super) hosts: Vec<String>,
}

/// A member as the configuration files of all members name it.
pub(super) struct Listed {
    pub(super) name: String,
    peer_urls: String,
    client_urls: String,
}

impl Member {
    pub(super) fn parse(word: &str) -> Result<Self, String> {
        let (name, hosts) =
            word.split_once('=').ok_or_else(|| format!("{word:?} is not NAME=HOST, such as m1=10.0.0.1"))?;

        let is_plain = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
        if !is_plain || name.len() > NAME_CHARS_MAX {
            return Err(format!("{name:?} is no name for a member: use up to 64 letters, digits, '.', '_' and '-'"));
        }

        let hosts = hosts.split(',').map(parse_host).collect::<Result<Vec<_>, _>>()?;
        if hosts[0].starts_with('*') {
            return Err(format!("the first host of {name} stands in its URLs, so it cannot be a wildcard"));
        }
        Ok(Self { name: name.to_owned(), hosts })
    }

    pub(super) fn is_on_loopback(&self) -> bool {
        self.hosts[0] == "localhost" || self.hosts[0].parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }

    pub(super) fn listed(&self) -> Listed {
        let host = &self.hosts[0];
        Listed { name: self.name.clone(), peer_urls: url(host, PEER_PORT), client_urls: url(host, CLIENT_PORT) }
    }

    /// Makes this member's file from the template or from another member's file, whose other lines stay as they are.
    pub(super) fn config(&self, model: &str, cluster: &[Listed]) -> String {
        // A member listens on addresses only, and cannot know the one that a name will have.
        let host = &self.hosts[0];
        let listening = if host == "localhost" || host.parse::<IpAddr>().is_ok() { host } else { "0.0.0.0" };

        let Listed { name, peer_urls, client_urls } = self.listed();
        let own = [
            ("name", quoted(&name)),
            ("listen-client-urls", url(listening, CLIENT_PORT)),
            ("advertise-client-urls", client_urls),
            ("listen-peer-urls", url(listening, PEER_PORT)),
            ("initial-advertise-peer-urls", peer_urls),
            ("initial-cluster-state", "auto".to_owned()),
        ];
        with_members(&with_settings(model, &own), cluster)
    }
}

/// Replaces the values of keys at the top level of a YAML text. All other lines stay, with their comments.
fn with_settings(config: &str, settings: &[(&str, String)]) -> String {
    let (mut text, mut is_replaced) = (String::new(), false);
    for line in config.lines() {
        if is_replaced && line.starts_with([' ', '-']) {
            continue;
        }
        let setting = settings.iter().find(|(key, _)| line.split(':').next() == Some(key));
        is_replaced = setting.is_some();
        text += &setting.map_or_else(|| format!("{line}\n"), |(key, value)| format!("{key}: {value}\n"));
    }
    text
}

/// Makes a configuration name all members. Origins that the operator has added to `cors` stay.
fn with_members(config: &str, cluster: &[Listed]) -> String {
    let entries =
        cluster.iter().flat_map(|member| member.peer_urls.split(',').map(|url| format!("{}={url}", member.name)));
    let mut settings = vec![("initial-cluster", entries.collect::<Vec<_>>().join(","))];

    let given = serde_yaml_ng::from_str::<Value>(config).unwrap_or_default()["cors"].clone();
    if given.is_null() || given.as_str().is_some_and(|origins| origins != "*") {
        let mut origins: Vec<&str> = given.as_str().into_iter().flat_map(|origins| origins.split(',')).collect();
        for url in cluster.iter().flat_map(|member| member.client_urls.split(',')) {
            origins.extend((!origins.contains(&url)).then_some(url));
        }
        settings.push(("cors", origins.join(",")));
    }
    with_settings(config, &settings)
}

fn parse_host(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return match address.is_unspecified() {
            true => Err(format!("{text} is no address by which others reach a member")),
            false => Ok(address.to_canonical().to_string()),
        };
    }

    let name = text.strip_suffix('.').unwrap_or(text);
    match rustls::pki_types::DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)) {
        Ok(_) => Ok(name.to_ascii_lowercase()),
        Err(_) => Err(format!("{text:?} is no host: give an IP address or a DNS name, without a scheme or a port")),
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
pub(super) fn ensure_distinct(cluster: &[Listed]) -> anyhow::Result<()> {
    for (place, one) in cluster.iter().enumerate() {
        for other in &cluster[..place] {
            ensure!(one.name != other.name, "two members have the name {}", one.name);
            ensure!(
                one.peer_urls != other.peer_urls,
                "{} and {} have the same host: each member needs an address of its own",
                other.name,
                one.name
            );
        }
    }
    Ok(())
}

/// The line of the shell script that names the members.
pub(super) fn endpoints_line(cluster: &[Listed]) -> String {
    let urls: Vec<&str> = cluster.iter().map(|member| member.client_urls.as_str()).collect();
    format!("{ENDPOINTS_EXPORT}'{}'", urls.join(",").replace('\'', r"'\''"))
}

/// The files of the folder that name the members, for a cluster that has grown. A machine that loses its disk gets its
/// file again, and with an outdated list it could found a second cluster.
pub(super) fn relisted(folder: &Folder, cluster: &[Listed]) -> anyhow::Result<Files> {
    let mut files = Files::default();
    for file in cluster.iter().map(|member| format!("{}/{CONFIG_FILE}", member.name)).filter(|file| folder.has(file)) {
        files.add(&file, with_members(&folder.read(&file)?, cluster));
    }

    if cluster.len() > 1 && folder.has(ENVIRONMENT_FILE) {
        let line = |line: &str| if line.starts_with(ENDPOINTS_EXPORT) { endpoints_line(cluster) } else { line.to_owned() } + "\n";
        files.add(ENVIRONMENT_FILE, folder.read(ENVIRONMENT_FILE)?.lines().map(line).collect::<String>());
    }
    Ok(files)
}

/// The members whose configuration files lie in the folder. A subfolder that was renamed does not count.
pub(super) fn configured(folder: &Folder) -> anyhow::Result<Vec<Listed>> {
    let mut cluster = Vec::new();
    for holder in folder.holders()? {
        let file = format!("{holder}/{CONFIG_FILE}");
        if folder.has(&file) {
            let listed = Listed::read(&folder.read(&file)?).with_context(|| folder.show(&file))?;
            cluster.extend(Some(listed).filter(|listed| listed.name == holder));
        }
    }
    Ok(cluster)
}

impl Listed {
    fn read(config: &str) -> anyhow::Result<Self> {
        let settings: Value = serde_yaml_ng::from_str(config)?;
        let text = |key: &str| settings.get(key).and_then(Value::as_str).with_context(|| format!("it lacks {key}"));
        let urls = |key: &str| {
            let urls = text(key)?;
            ensure!(urls.split(',').all(|url| parse_url(url).is_ok()), "{key} holds no URLs");
            Ok(urls.to_owned())
        };
        Ok(Self {
            name: text("name")?.to_owned(),
            peer_urls: urls("initial-advertise-peer-urls")?,
            client_urls: urls("advertise-client-urls")?,
        })
    }
}

/// The configuration of a new cluster. [`Member::config`] fills in the empty keys.
pub(super) fn template(token: &str, config_dir: &str, data_dir: &str) -> String {
    let path = |file: &str| quoted(&format!("{}/{file}", config_dir.trim_end_matches('/')));
    let [ca, server, server_key, peer_ca, peer, peer_key] =
        ["ca.crt", "server.crt", "server.key", "peer-ca.crt", "peer.crt", "peer.key"].map(path);
    let (token, data_dir) = (quoted(token), quoted(data_dir));

    format!(
        "\
# Settings of one Quorate member. Each key is a flag of `quorate server --help` without its dashes.
name:
data-dir: {data_dir}

listen-client-urls:
advertise-client-urls:
listen-peer-urls:
initial-advertise-peer-urls:

# The same on all members. Keep the token secret.
initial-cluster:
initial-cluster-state:
initial-cluster-token: {token}

# Every client needs a certificate. Its common name is the user.
client-transport-security:
  cert-file: {server}
  key-file: {server_key}
  trusted-ca-file: {ca}
  client-cert-auth: true

# Members have an authority of their own, so no client can pass for a member.
peer-transport-security:
  cert-file: {peer}
  key-file: {peer_key}
  trusted-ca-file: {peer_ca}
  client-cert-auth: true

# Of all web pages, only the members' dashboards may use the API.
cors:
enable-v2: false

# How much history is kept. Kubernetes compacts by itself: remove these two lines for it.
auto-compaction-mode: periodic
auto-compaction-retention: 1h

# Serves /metrics, /readyz and /livez without a certificate, to all who reach this port.
# listen-metrics-urls: http://0.0.0.0:2381
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_in_a_member_are_named() {
        for (word, reason) in [
            ("m1", "not NAME=HOST"),
            ("=a", "no name"),
            ("../m1=a", "no name"),
            ("m1=", "no host"),
            ("m1=a,", "no host"),
            ("m1=10.0.0.256", "no host"),
            ("m1=10.0.0.1:2380", "without a scheme or a port"),
            ("m1=https://a", "without a scheme or a port"),
            ("m1=a\nenable-v2", "no host"),
            ("m1=0.0.0.0", "no address"),
            ("m1=*.example.com", "wildcard"),
        ] {
            let refusal = Member::parse(word).err().unwrap_or_default();
            assert!(refusal.contains(reason), "{word}: {refusal}");
        }
    }

    #[test]
    fn a_new_member_keeps_the_other_settings_of_its_model() {
        let [first, second] = ["no=[fd00::1]", "2=M2.example.com.,10.0.0.2"].map(|word| Member::parse(word).unwrap());
        let model =
            first.config(&template("0123", "/etc/a: b/", "data"), &[first.listed()]) + "quota-backend-bytes: 7\n";
        let model = model.replace("cors: ", "cors: >-\n  https://app:1,").replace("state: auto", "state: new");
        let config = second.config(&model, &[Listed::read(&model).unwrap(), second.listed()]);

        let settings: Value = serde_yaml_ng::from_str(&config).unwrap();
        assert_eq!(settings["name"], "2");
        assert_eq!(settings["listen-peer-urls"], "https://0.0.0.0:2380");
        assert_eq!(settings["initial-cluster"], "no=https://[fd00::1]:2380,2=https://m2.example.com:2380");
        assert_eq!(settings["initial-cluster-token"], "0123");
        assert_eq!(settings["peer-transport-security"]["trusted-ca-file"], "/etc/a: b/peer-ca.crt");
        assert_eq!(settings["initial-cluster-state"], "auto");
        assert_eq!(settings["cors"], "https://app:1,https://[fd00::1]:2379,https://m2.example.com:2379");
        assert_eq!(settings["quota-backend-bytes"], 7);
    }
}
