//! The input of every command: its flags and arguments, and the client that the global flags describe.

use super::endpoint::{discovery, endpoints, flag_or_variable};
use super::flags::Given;
use super::http::{Client, Fault};
use super::listing::{listed, urls};
use super::{CONNECTION, Exit, SERVER};
use quorate_cli_common::password;
use quorate_net::client::tls::{Tls, TlsFiles};
use tokio::time::Instant;

/// One run of a command.
pub(crate) struct Context {
    pub(super) global: Given,
    pub(super) given: Given,
    /// Whether the program was called by the name etcdctl.
    pub(super) is_etcdctl: bool,
}

impl Context {
    /// The words that are no flags.
    pub(super) fn words(&self) -> &[String] {
        &self.given.words
    }

    /// `--output`.
    pub(super) fn output(&self) -> &str {
        self.global.text("output")
    }

    /// When the command has to be done.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.global.duration("total-timeout"))
    }

    /// How to speak TLS.
    ///
    /// # Errors
    /// A file that cannot be read.
    fn tls(&self) -> Result<Tls, Exit> {
        let file = |flag: &str, variable: &str| flag_or_variable(&self.global, flag, variable);
        let (domain, insecure) = discovery(&self.global);
        let files = TlsFiles {
            cert: file("cert-file", "ETCDCTL_CERT_FILE"),
            key: file("key-file", "ETCDCTL_KEY_FILE"),
            cacert: file("ca-file", "ETCDCTL_CA_FILE"),
            server_name: if insecure { String::new() } else { domain },
            ..TlsFiles::default()
        };
        Tls::read(&files).map_err(Exit::usage)
    }

    /// A client of the endpoints that were named.
    ///
    /// # Errors
    /// Flags that make no sense, files that cannot be read.
    pub(super) fn client_as_told(&self) -> Result<Client, Exit> {
        let endpoints = endpoints(&self.global)?;
        let tls = Some(self.tls()?);
        let credentials = match flag_or_variable(&self.global, "username", "ETCDCTL_USERNAME") {
            user if user.is_empty() => None,
            user => Some(name_and_password(&user, "Password: ")?),
        };
        let (timeout, debug) = (self.global.duration("timeout"), self.global.is_set("debug"));
        let mut client = Client { endpoints, tls, credentials, timeout, debug };
        client.shuffle();
        Ok(client)
    }

    /// A client of the endpoints that the cluster publishes, unless `--no-sync` says otherwise.
    ///
    /// # Errors
    /// As [`Self::client_as_told`], and a cluster that cannot be reached or publishes nothing.
    pub(super) async fn client(&self) -> Result<Client, Exit> {
        let mut client = self.client_as_told()?;
        if !self.global.is_set("no-sync") {
            if client.debug {
                eprintln!("start to sync cluster using endpoints({})", client.endpoints.join(","));
            }
            match sync(&client, self.deadline()).await {
                Ok(published) => {
                    let sorted = |endpoints: &[String]| {
                        let mut sorted = endpoints.to_vec();
                        sorted.sort();
                        sorted
                    };
                    if sorted(&published) != sorted(&client.endpoints) {
                        client.endpoints = published;
                        client.shuffle();
                    }
                }
                Err(fault @ Fault::NoEndpoints) => {
                    eprintln!(
                        "etcd cluster has no published client endpoints.\nTry '--no-sync' if you want to access \
                         non-published client endpoints({}).",
                        client.endpoints.join(",")
                    );
                    return Err(Exit::error(SERVER, &fault));
                }
                Err(fault) if fault.is_connection() => return Err(Exit::error(CONNECTION, &fault)),
                Err(_) => {}
            }
            if client.debug {
                eprintln!("got endpoints({}) after sync", client.endpoints.join(","));
            }
        }
        if client.debug {
            eprintln!("Cluster-Endpoints: {}", client.endpoints.join(", "));
        }
        Ok(client)
    }
}

/// The endpoints that all members publish.
async fn sync(client: &Client, deadline: Option<Instant>) -> Result<Vec<String>, Fault> {
    let members = listed(client, deadline).await?;
    let published: Vec<String> = members.iter().flat_map(|member| urls(member, "clientURLs")).collect();
    if published.is_empty() { Err(Fault::NoEndpoints) } else { Ok(published) }
}

/// `name:password`, or a name whose password is asked for.
///
/// # Errors
/// An input that cannot be read.
pub(super) fn name_and_password(text: &str, prompt: &str) -> Result<(String, String), Exit> {
    if let Some((name, password)) = text.split_once(':') {
        return Ok((name.to_owned(), password.to_owned()));
    }
    let password = password::ask(prompt);
    let password = password.map_err(|failure| Exit::usage(format!("Error reading password: {}", failure.message)))?;
    Ok((text.to_owned(), password))
}
