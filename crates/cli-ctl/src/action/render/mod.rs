//! `render`: keeps a file, or a directory of files, up to date with the keys below a prefix.
//!
//! Each round starts from the keys of one revision. It lets the user's command check a preview of the new files, writes them
//! under other names, renames them, and then runs the user's command that reloads the service. A round that changes no byte
//! runs neither command. A round that fails leaves the old files, and is repeated.

mod directory;
mod file;
mod mounts;
mod permissions;
mod preview;
mod staging;
pub(crate) mod template;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_go_compat::flags::Values;
use quorate_go_compat::{escape, word};
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::time::sleep;

use super::debounce::Debounce;
use super::pages;
use super::watch_cache::WatchCache;
use crate::client::Client;
use crate::invocation::Invocation;
use directory::Directory;
use file::File;
use permissions::Permissions;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::print::write_out;
use quorate_cli_common::{child, notice};
use staging::Staging;

/// The longest pause between rounds. A round without a change of keys repeats what has failed, and repairs files that
/// others changed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The state file that lists the keys of the last round. It tells a later process which keys the cluster has lost.
const LISTING: &str = "keys";
/// Linux follows no more symbolic links in one path.
const LINKS_MAX: usize = 40;

/// The keys below the prefix, without it, and their values.
type Keys<'a> = [(&'a [u8], &'a [u8])];

/// The files that the flags name.
enum TargetSpec {
    File { template: PathBuf, to: PathBuf },
    Directory { path: PathBuf, prunes: bool },
}

/// The files that are kept up to date.
enum Target {
    File(File),
    Directory(Directory),
}

/// Everything that a round works with, except the keys.
struct Job {
    prefix: String,
    spec: TargetSpec,
    target: Target,
    permissions: Permissions,
    commands: Commands,
    /// Whether the last round has left a [`LISTING`]. If that is gone, an operator has removed it.
    has_listing: bool,
}

/// The user's commands.
struct Commands {
    check: Option<String>,
    reload: Option<String>,
    timeout: Duration,
    /// Becomes true when the process is asked to end.
    is_shutting_down: watch::Receiver<bool>,
}

/// `render`
pub(crate) async fn render(mut invocation: Invocation) -> Result<(), Failure> {
    let [prefix] = invocation.exact_arguments("render takes a prefix of keys")?;
    let prefix = pages::with_slash(&prefix);
    let debounce = Debounce::read(&invocation.values)?;
    let mode = invocation.values.given("mode").map(permissions::parse_mode).transpose().map_err(Failure::arguments)?;

    let prunes = invocation.values.is_set("prune");
    let is_once = invocation.values.is_set("once");
    let given = |name| invocation.values.given(name).map(|path| PathBuf::from(word::os_string(path)));
    let spec = match (given("to-folder"), given("template"), given("to")) {
        (Some(path), None, None) => TargetSpec::Directory { path, prunes },
        _ if prunes => return Err(Failure::arguments("--prune needs --to-folder, and no template")),
        (None, Some(template), Some(to)) => TargetSpec::File { template, to },
        (None, Some(template), None) if is_once && given("check").or(given("reload")).or(given("mode")).is_none() => {
            return print(invocation, &template, &prefix).await;
        }
        _ => return Err(Failure::arguments("render needs either --to-folder, or --template and --to")),
    };
    let target = spec.open(&prefix).map_err(Failure::failed)?;

    let (shutdown, is_shutting_down) = watch::channel(false);
    let commands = Commands::read(&invocation.values, is_shutting_down)?;
    let permissions = Permissions::load(target.staging(), mode);
    let mut job = Job { prefix, spec, target, permissions, commands, has_listing: false };

    invocation.is_long_running = !is_once;

    // The settings may ask for a password, which Ctrl-C must still be able to end.
    let settings = invocation.settings()?;
    // A signal does not interrupt a round, except for its commands, so that no half-written file remains.
    let (mut interrupt, hangup) = Interrupt::listen_with_separate_hangup()?;
    tokio::spawn(async move {
        interrupt.wait().await;
        shutdown.send_replace(true);
    });

    // A long-running process may start before its cluster.
    let start = async {
        let (mut cache, _) = match is_once {
            true => WatchCache::start(Client::new(&settings).await?, &job.prefix).await?,
            false => {
                WatchCache::start_with_deadline(Client::waiting(&settings, None).await?, &job.prefix, None).await?
            }
        };
        let listing = fs::read(job.target.staging().state_file(LISTING)).unwrap_or_default();
        cache.recall(&listing).await.map(|()| cache)
    };
    let mut cache = tokio::select! {
        started = start => started?,
        () = job.commands.wait_for_shutdown() => return if is_once { Err(super::lock::canceled()) } else { Ok(()) },
    };

    if is_once {
        job.round(&mut cache).await.map_err(Failure::failed)
    } else {
        job.follow(cache, debounce, hangup).await
    }
}

async fn print(mut invocation: Invocation, template: &Path, prefix: &str) -> Result<(), Failure> {
    let (client, _) = invocation.client().await?;
    let (cache, _) = WatchCache::start(client, prefix).await?;
    write_out(template::render(template, prefix, &cache.below(prefix)).map_err(Failure::failed)?.as_bytes())
}

impl Job {
    /// Runs a round after every change, until the process is asked to end or the cluster refuses the watch.
    async fn follow(mut self, mut cache: WatchCache, debounce: Debounce, mut hangup: Signal) -> Result<(), Failure> {
        let mut last_error = None;
        loop {
            let error = self.round(&mut cache).await.err();
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                notice::warn(format!("Error: {error}"));
            }
            last_error = error;

            let due = async {
                tokio::select! {
                    changes = cache.next() => drop(changes?),
                    () = sleep(RESYNC_INTERVAL) => return Ok(()),
                }
                debounce.wait(&mut cache).await
            };
            tokio::select! {
                biased;
                () = self.commands.wait_for_shutdown() => return Ok(()),
                // An operator who asks for a round should see its error, also a known one.
                _ = hangup.recv() => last_error = None,
                due = due => due?,
            }
        }
    }

    async fn round(&mut self, cache: &mut WatchCache) -> Result<(), String> {
        let Self { prefix, spec, target, permissions, commands, has_listing } = self;

        // The hidden directory, and with it the lock, is gone if its parent was removed. A link may also lead elsewhere by now.
        if !target.staging().is_intact() || resolve(spec.path()) != target.path() {
            *target = spec.open(prefix)?;
        } else if matches!(target.staging().state_file(LISTING).try_exists(), Ok(false)) && *has_listing {
            cache.accept_loss();
        }

        *has_listing = false;
        target.staging().write_state_file(LISTING, &cache.listing())?;
        *has_listing = true;

        let loss = cache.lost_keys().next().map(|first| {
            format!(
                "the cluster has lost keys below {prefix:?}: {} in all, such as {:?}. Restore them or write them again. To treat them as deleted, remove {}",
                cache.lost_keys().len(),
                String::from_utf8_lossy(first),
                target.staging().state_file(LISTING).display()
            )
        });
        if !cache.is_complete() {
            return Err(format!("the files stay as they are, because {}", loss.unwrap_or_default()));
        }

        // After an error there is no reload, since a directory may be half changed.
        let keys = cache.below(prefix);
        let skipped = match target {
            Target::File(file) => file.update(&keys, permissions, commands).await.map(|()| None)?,
            Target::Directory(directory) => directory.update(&keys, permissions, commands).await?,
        };

        let errors: Vec<String> =
            loss.into_iter().chain(skipped).chain(commands.reload_if_due(target.staging()).await.err()).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
    }
}

/// Returns the absolute path at the end of all symbolic links. The file or directory there need not exist.
fn resolve(path: &Path) -> PathBuf {
    let mut path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    for _ in 0..LINKS_MAX {
        let Ok(link) = fs::read_link(&path) else { break };
        path = path.parent().unwrap_or(&path).join(link);
    }

    let in_parent = || Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
    fs::canonicalize(&path).ok().or_else(in_parent).unwrap_or(path)
}

impl TargetSpec {
    fn path(&self) -> &Path {
        match self {
            Self::File { to: path, .. } | Self::Directory { path, .. } => path,
        }
    }

    fn open(&self, prefix: &str) -> Result<Target, String> {
        match self {
            Self::File { template, to } => File::open(template.clone(), to, prefix).map(Target::File),
            Self::Directory { path, prunes } => Directory::open(path, prefix, *prunes).map(Target::Directory),
        }
    }
}

impl Target {
    fn path(&self) -> &Path {
        match self {
            Self::File(file) => file.path(),
            Self::Directory(directory) => directory.path(),
        }
    }

    fn staging(&self) -> &Staging {
        match self {
            Self::File(file) => file.staging(),
            Self::Directory(directory) => directory.staging(),
        }
    }
}

impl Commands {
    fn read(values: &Values, is_shutting_down: watch::Receiver<bool>) -> Result<Self, Failure> {
        let line = |name| match values.given(name) {
            _ if values.each(name).count() > 1 => {
                Err(Failure::arguments(format!("--{name} is given twice; join the lines with &&")))
            }
            Some(line) if line.trim().is_empty() => Err(Failure::arguments(format!("--{name} is empty"))),
            line => Ok(line.map(str::to_owned)),
        };

        let timeout = values.duration("timeout");
        if timeout.is_zero() {
            return Err(Failure::arguments("--timeout must be above zero"));
        }
        Ok(Self { check: line("check")?, reload: line("reload")?, timeout, is_shutting_down })
    }

    /// Lets `--check` decide on a new file or directory.
    async fn check(&self, rendered: &Path) -> Result<(), String> {
        let Some(line) = &self.check else { return Ok(()) };
        let variables = [("RENDERED", word::argument(rendered.as_os_str()))];
        let checked = child::run_shell_command(line, &variables, None, self.timeout, self.wait_for_shutdown()).await;
        checked.map_err(|reason| format!("--check refuses the new content, and the old one stays: {reason}"))
    }

    async fn reload_if_due(&self, staging: &Staging) -> Result<(), String> {
        if !staging.is_reload_due() {
            return Ok(());
        }

        if let Some(line) = &self.reload {
            let reloaded = child::run_shell_command(line, &[], None, self.timeout, self.wait_for_shutdown()).await;
            reloaded.map_err(|reason| format!("the new content is in place, but --reload failed: {reason}"))?;
        }
        staging.end_change()
    }

    async fn wait_for_shutdown(&self) {
        let _ = self.is_shutting_down.clone().wait_for(|is_shutting_down| *is_shutting_down).await;
    }
}

/// Reports a changed file.
fn report(verb: &str, path: &Path) {
    notice::report(format!("{verb} {}", escape(path.as_os_str().as_encoded_bytes())));
}
