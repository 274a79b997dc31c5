//! `render`: keeps a file, or a folder of files, up to date with the keys below a prefix.
//!
//! Each round starts from the keys of one revision. It writes the new files under other names, lets the user's command check them,
//! renames them, and then runs the user's command that reloads the service. A round that changes no byte runs neither command. A round
//! that fails leaves the old files, and is repeated.

mod file;
mod folder;
mod staging;
mod template;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_go_compat::flags::Values;
use quorate_go_compat::word;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::interrupt::Interrupt;
use super::live::Live;
use crate::ctl::failure::Failure;
use crate::ctl::invocation::Invocation;
use crate::ctl::print::write_out;
use crate::{child, notice};
use file::File;
use folder::Folder;
use staging::Staging;

/// Changes that follow the first one within this time share its round.
const GATHER_TIME: Duration = Duration::from_millis(100);
/// The longest pause between rounds. A round without a change of keys repeats what has failed, and repairs files that others changed.
const ROUND_PAUSE: Duration = Duration::from_secs(5);
/// Linux follows no more symbolic links in one path.
const LINKS_MAX: usize = 40;

/// The keys below the prefix, without it, and their values.
type Keys<'a> = [(&'a [u8], &'a [u8])];

/// The files that the flags name.
enum Place {
    File { template: PathBuf, to: PathBuf },
    Folder(PathBuf),
}

/// The files that are kept up to date.
enum Target {
    File(File),
    Folder(Folder),
}

/// The user's commands.
struct Commands {
    check: Option<String>,
    reload: Option<String>,
    timeout: Duration,
    /// Becomes true when the process is asked to end.
    is_ending: watch::Receiver<bool>,
}

/// `render`
pub(crate) async fn render(mut run: Invocation) -> Result<(), Failure> {
    let [mut prefix] = run.exactly("render takes a prefix of keys")?;
    if !prefix.is_empty() && !prefix.ends_with('/') {
        prefix.push('/');
    }

    let is_once = run.values.is_set("once");
    let given = |name| run.values.given(name).map(|path| PathBuf::from(word::os_string(path)));
    let place = match (given("to-folder"), given("template"), given("to")) {
        (Some(folder), None, None) => Place::Folder(folder),
        (None, Some(template), Some(to)) => Place::File { template, to },
        (None, Some(template), None) if is_once && given("check").or(given("reload")).is_none() => {
            return print(run, &template, &prefix).await;
        }
        _ => return Err(Failure::arguments("render needs either --to-folder, or --template and --to")),
    };
    let target = place.open(&prefix).map_err(Failure::failed)?;

    let (ending, is_ending) = watch::channel(false);
    let commands = Commands::read(&run.values, is_ending)?;
    let (client, _) = if is_once { run.client().await? } else { run.waiting_client(None).await? };

    // A signal does not interrupt a round, except for its commands, so that no half-written file remains.
    let mut interrupt = Interrupt::listen_for_all()?;
    tokio::spawn(async move {
        interrupt.wait().await;
        ending.send_replace(true);
    });

    // A process that runs for good may start before its cluster.
    let deadline = client.command_deadline().filter(|_| is_once);
    let (live, _) = tokio::select! {
        started = Live::start_by(client, &prefix, deadline) => started?,
        () = commands.ended() => return if is_once { Err(super::lock::canceled()) } else { Ok(()) },
    };

    if is_once {
        return target.round(&keys(&live, &prefix), &commands).await.map_err(Failure::failed);
    }
    follow(live, &prefix, &place, target, &commands).await
}

async fn print(mut run: Invocation, template: &Path, prefix: &str) -> Result<(), Failure> {
    let (client, _) = run.client().await?;
    let (live, _) = Live::start(client, prefix).await?;
    write_out(template::render(template, prefix, &keys(&live, prefix)).map_err(Failure::failed)?.as_bytes())
}

/// Runs a round after every change, until the process is asked to end or the cluster refuses the watch.
async fn follow(
    mut live: Live,
    prefix: &str,
    place: &Place,
    mut target: Target,
    commands: &Commands,
) -> Result<(), Failure> {
    let mut last_error = None;
    loop {
        let round = async {
            // The hidden folder, and with it the lock, is gone if its parent was removed. A link may also lead elsewhere by now.
            if !target.staging().is_intact() || resolve(place.path()) != target.path() {
                target = place.open(prefix)?;
            }
            target.round(&keys(&live, prefix), commands).await
        };
        let error = round.await.err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            notice::warn(format!("Error: {error}"));
        }
        last_error = error;

        tokio::select! {
            biased;
            () = commands.ended() => return Ok(()),
            changes = live.next() => drop(changes?),
            () = sleep(ROUND_PAUSE) => {}
        }

        let gathered = Instant::now() + GATHER_TIME;
        while Instant::now() < gathered
            && let Ok(changes) = timeout_at(gathered, live.next()).await
        {
            changes?;
        }
    }
}

fn keys<'a>(live: &'a Live, prefix: &str) -> Vec<(&'a [u8], &'a [u8])> {
    let prefix = word::bytes(prefix);
    live.keys().iter().filter_map(|(key, pair)| Some((key.strip_prefix(&prefix[..])?, &pair.value[..]))).collect()
}

/// Returns the absolute path at the end of all symbolic links. The file or folder there need not exist.
fn resolve(path: &Path) -> PathBuf {
    let mut path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    for _ in 0..LINKS_MAX {
        let Ok(link) = fs::read_link(&path) else { break };
        path = path.parent().unwrap_or(&path).join(link);
    }

    let in_parent = || Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
    fs::canonicalize(&path).ok().or_else(in_parent).unwrap_or(path)
}

impl Place {
    fn path(&self) -> &Path {
        match self {
            Self::File { to: path, .. } | Self::Folder(path) => path,
        }
    }

    fn open(&self, prefix: &str) -> Result<Target, String> {
        match self {
            Self::File { template, to } => File::open(template.clone(), to, prefix).map(Target::File),
            Self::Folder(folder) => Folder::open(folder, prefix).map(Target::Folder),
        }
    }
}

impl Target {
    fn path(&self) -> &Path {
        match self {
            Self::File(file) => file.path(),
            Self::Folder(folder) => folder.path(),
        }
    }

    fn staging(&self) -> &Staging {
        match self {
            Self::File(file) => file.staging(),
            Self::Folder(folder) => folder.staging(),
        }
    }

    async fn round(&self, keys: &Keys<'_>, commands: &Commands) -> Result<(), String> {
        // After an error there is no reload, since a folder may be half changed.
        let skipped = match self {
            Self::File(file) => file.update(keys, commands).await.map(|()| None)?,
            Self::Folder(folder) => folder.update(keys, commands).await?,
        };

        let errors: Vec<String> =
            skipped.into_iter().chain(commands.reload_if_due(self.staging()).await.err()).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
    }
}

impl Commands {
    fn read(values: &Values, is_ending: watch::Receiver<bool>) -> Result<Self, Failure> {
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
        Ok(Self { check: line("check")?, reload: line("reload")?, timeout, is_ending })
    }

    /// Lets `--check` decide on a new file or folder.
    async fn check(&self, rendered: &Path) -> Result<(), String> {
        let Some(line) = &self.check else { return Ok(()) };
        let variables = [("RENDERED", word::argument(rendered.as_os_str()))];
        let checked = child::run_line(line, &variables, self.timeout, self.ended()).await;
        checked.map_err(|reason| format!("--check refuses the new content, and the old one stays: {reason}"))
    }

    async fn reload_if_due(&self, staging: &Staging) -> Result<(), String> {
        if !staging.is_reload_due() {
            return Ok(());
        }

        if let Some(line) = &self.reload {
            let reloaded = child::run_line(line, &[], self.timeout, self.ended()).await;
            reloaded.map_err(|reason| format!("the new content is in place, but --reload failed: {reason}"))?;
        }
        staging.end_change()
    }

    async fn ended(&self) {
        let _ = self.is_ending.clone().wait_for(|is_ending| *is_ending).await;
    }
}

/// Reports a changed file.
fn report(verb: &str, path: &Path) {
    notice::report(format!("{verb} {}", path.display().to_string().escape_debug()));
}
