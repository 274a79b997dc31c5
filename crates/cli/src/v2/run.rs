//! From the words of the command line to the exit code.
//!
//! Not here: what commands do. The invariant: this is the only place that ends the process.

use super::endpoint::{discovery, endpoints, flag_or_variable};
use super::flags::{self, Given};
use super::http::{Answer, Client, Fault};
use super::members::{listed, urls};
use super::show::print;
use super::tree::{COMMANDS, Command, Doing, FLAGS, OWN_COMMANDS};
use super::{CONNECTION, Exit, SERVER, help};
use crate::command_line::Called;
use crate::ctl::client::{Tls, TlsFiles};
use crate::ctl::password;
use serde_json::Value;
use std::time::Duration;
use tokio::time::Instant;

/// One run of a command.
pub(crate) struct Context {
    pub(super) global: Given,
    pub(super) given: Given,
}

/// Runs etcdctl's commands of v2; `arguments` are the words behind the program's name. Answers the exit code.
pub fn main(arguments: &[String], called: Called) -> i32 {
    let program = match called {
        Called::AsEtcd => ETCDCTL,
        Called::AsQuorate => "quorate ctl --v2",
    };
    match start(arguments, program) {
        Ok(()) => 0,
        Err(exit) => {
            eprint!("{}", exit.text);
            exit.code
        }
    }
}

/// Wrong use: a page on standard output, and the reason on standard error.
fn misused(reason: &str, page: &str) -> Exit {
    match print(page) {
        Ok(()) => Exit::usage(reason),
        Err(exit) => exit,
    }
}

fn no_topic(name: &str) -> Exit {
    Exit { code: 3, text: format!("No help topic for '{name}'\n") }
}

fn is_help(word: &str) -> bool {
    matches!(word.trim_start_matches('-'), "help" | "h")
}

/// The program by etcd's name.
const ETCDCTL: &str = "etcdctl";

fn start(arguments: &[String], program: &'static str) -> Result<(), Exit> {
    // Commands that etcdctl has not exist only under the program's own name.
    let commands = [COMMANDS, if program == ETCDCTL { &[] } else { OWN_COMMANDS }];
    let page = help::program(program, "A simple command line client for etcd.", &commands, false);
    let global = flags::read(FLAGS, true, arguments).map_err(|reason| {
        // As in etcdctl, only this one is told without a word in front.
        let is_plain = reason.starts_with(flags::TWO_FORMS);
        let told = if is_plain { format!("{reason}\n") } else { format!("Incorrect Usage. {reason}\n\n") };
        misused(&reason, &(told + &page))
    })?;
    if global.help {
        return print(&page);
    }
    if global.version {
        return print(&help::version());
    }
    Menu { path: program, commands: &commands, overview: page, help_path: "" }.choose(&global, &global.words)
}

/// The commands of the program or of a group, of which the next word chooses one.
struct Menu<'a> {
    /// The words that lead here.
    path: &'a str,
    commands: &'a [&'a [Command]],
    /// The page for `help` without a topic.
    overview: String,
    /// What `help help` calls the command.
    help_path: &'a str,
}

impl Menu<'_> {
    fn choose(&self, global: &Given, words: &[String]) -> Result<(), Exit> {
        let Self { path, commands, overview, help_path } = self;
        let find = |name: &str| {
            commands.iter().copied().flatten().find(|command| command.name == name).ok_or_else(|| no_topic(name))
        };
        match words {
            [name, words @ ..] if !is_help(name) => run(find(name)?, &format!("{path} {name}"), global, words),
            [] | [_] => print(overview),
            [_, topic, ..] if is_help(topic) => print(&help::help(help_path)),
            [_, topic, ..] => print(&help::command(&format!("{path} {topic}"), find(topic)?)),
        }
    }
}

fn run_of_group(
    group: &Command,
    commands: &[Command],
    path: &str,
    global: &Given,
    words: &[String],
) -> Result<(), Exit> {
    let page = help::group(path, group, commands);
    let given = flags::read(&[], false, words)
        .map_err(|reason| misused(&reason, &format!("Incorrect Usage. {reason}\n\n{page}")))?;
    if given.help || given.words.is_empty() {
        return print(&page);
    }
    let overview = help::program(path, group.usage, &[commands], true);
    Menu { path, commands: &[commands], overview, help_path: &format!("{path} help") }.choose(global, &given.words)
}

fn run(command: &Command, path: &str, global: &Given, words: &[String]) -> Result<(), Exit> {
    let action = match command.action {
        Doing::Run(action) => action,
        Doing::Group(commands) => return run_of_group(command, commands, path, global, words),
    };
    let page = help::command(path, command);
    let given = flags::read(command.flags, false, &flags::reordered(command.flags, words))
        .map_err(|reason| misused(&reason, &format!("Incorrect Usage: {reason}\n\n{page}")))?;
    if given.help {
        return print(&page);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Exit::usage)?;
    let result = runtime.block_on(action.start(Context { global: global.clone(), given }));
    // A thread that still waits for a line of input must not hold up the end.
    runtime.shutdown_background();
    result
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

/// An answer's document, if its status is one of those.
///
/// # Errors
/// Another status.
pub(super) fn expect_json(answer: &Answer, statuses: &[u16]) -> Result<Value, Fault> {
    if !statuses.contains(&answer.status) {
        return Err(Fault::Refusal(format!("unexpected status code {}", answer.status)));
    }
    answer.document().map_err(Fault::Refusal)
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

/// How long `cluster-health --forever` rests.
pub(super) const HEALTH_PAUSE: Duration = Duration::from_secs(10);
