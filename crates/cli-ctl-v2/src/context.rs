//! The input of every command: its flags and arguments, and the client that the global flags describe.

use super::endpoint::{discovery, endpoints, flag_or_variable};
use super::flags::ParsedFlags;
use super::http::{Client, ClientError};
use super::listing::{list_members, urls};
use super::{CONNECTION, CommandError, SERVER};
use quorate_cli_common::password;
use quorate_net::client::tls::{Tls, TlsFiles};
use tokio::time::Instant;

/// One run of a command.
pub(crate) struct Context {
    pub(super) global: ParsedFlags,
    pub(super) args: ParsedFlags,
    /// Whether the program was called by the name etcdctl.
    pub(super) is_etcdctl: bool,
}

impl Context {
    /// Returns the positional arguments.
    pub(super) fn words(&self) -> &[String] {
        &self.args.words
    }

    /// `--output`.
    pub(super) fn output(&self) -> &str {
        self.global.text("output")
    }

    /// Returns the deadline that `--total-timeout` gives, counted from now.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.global.duration("total-timeout"))
    }

    /// Loads the TLS configuration.
    ///
    /// # Errors
    /// A file that cannot be read.
    fn tls(&self) -> Result<Tls, CommandError> {
        let file = |flag: &str, variable: &str| flag_or_variable(&self.global, flag, variable);
        let (domain, insecure) = discovery(&self.global);
        let files = TlsFiles {
            cert: file("cert-file", "ETCDCTL_CERT_FILE"),
            key: file("key-file", "ETCDCTL_KEY_FILE"),
            cacert: file("ca-file", "ETCDCTL_CA_FILE"),
            server_name: if insecure { String::new() } else { domain },
            ..TlsFiles::default()
        };
        Tls::read(&files).map_err(CommandError::usage)
    }

    /// Creates a client for the endpoints that the user gave.
    ///
    /// # Errors
    /// A flag is invalid, or a file cannot be read.
    pub(super) fn client_without_sync(&self) -> Result<Client, CommandError> {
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
    /// As [`Self::client_without_sync`], and a cluster that cannot be reached or publishes nothing.
    pub(super) async fn client(&self) -> Result<Client, CommandError> {
        let mut client = self.client_without_sync()?;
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
                Err(error @ ClientError::NoEndpoints) => {
                    eprintln!(
                        "etcd cluster has no published client endpoints.\nTry '--no-sync' if you want to access \
                         non-published client endpoints({}).",
                        client.endpoints.join(",")
                    );
                    return Err(CommandError::error(SERVER, &error));
                }
                Err(error) if error.is_connection() => return Err(CommandError::error(CONNECTION, &error)),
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
async fn sync(client: &Client, deadline: Option<Instant>) -> Result<Vec<String>, ClientError> {
    let members = list_members(client, deadline).await?;
    let published: Vec<String> = members.iter().flat_map(|member| urls(member, "clientURLs")).collect();
    if published.is_empty() { Err(ClientError::NoEndpoints) } else { Ok(published) }
}

/// Parses `name:password`, and prompts for the password if `text` is only a name.
///
/// # Errors
/// An input that cannot be read.
pub(super) fn name_and_password(text: &str, prompt: &str) -> Result<(String, String), CommandError> {
    if let Some((name, password)) = text.split_once(':') {
        return Ok((name.to_owned(), password.to_owned()));
    }
    let password = password::prompt(prompt);
    let password =
        password.map_err(|failure| CommandError::usage(format!("Error reading password: {}", failure.message)))?;
    Ok((text.to_owned(), password))
}
