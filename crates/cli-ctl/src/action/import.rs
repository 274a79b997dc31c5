//! `import`: the live migration from etcd. It copies a running etcd into a new member's data directory, and follows its
//! changes until the user types `cut over`.
//!
//! `quorate_datadir::follow` writes the directory. Invariants: revisions stay those of etcd. The directory either has every
//! change that etcd acknowledged before the import's last request, or does not exist. With `--prefix`, that holds for
//! the keys with the prefix, and the other keys may keep changing.

mod builder;
mod changes;
mod final_state;
mod source;
mod users;

use std::convert::Infallible;
use std::io::{IsTerminal, stdin};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_datadir::build::ensure_vacant;
use quorate_datadir::follow::FinalState;
use tokio::sync::oneshot;

use self::builder::Builder;
use self::changes::Progress;
use self::source::Source;
use self::users::AuthMonitor;
use super::line::read_line;
use super::pages::with_slash;
use super::revision;
use crate::client::Client;
use crate::invocation::Invocation;
use crate::settings::Settings;
use quorate_cli_common::failure::{self, Failure};
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::new_member::{cluster, directories, fingerprint_note, next_step};
use quorate_cli_common::print::write_out;
use quorate_go_compat::{counted, quote, word};

/// The line that the user types to finish the import.
const CUT_OVER: &str = "cut over";
/// The interval between polls of etcd's revision and users.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between reports of the import's lag.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// When the import stops following etcd.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CutOver {
    /// As soon as the copy has caught up.
    Now,
    /// When the user types [`CUT_OVER`].
    OnCommand,
}

/// `import`
pub(crate) async fn import(mut invocation: Invocation) -> Result<(), Failure> {
    if !invocation.words().is_empty() {
        return Err(Failure::arguments(
            "import takes no arguments: --endpoints names the etcd, --data-dir the new directory",
        ));
    }
    let cluster = cluster(&invocation.values).map_err(Failure::failed)?;
    let directories = directories(&invocation.values, &format!("{}.quorate", invocation.values.text("name")));
    let cut_over = if invocation.values.is_set("now") { CutOver::Now } else { CutOver::OnCommand };
    let prefix = word::bytes(&with_slash(invocation.values.text("prefix")));
    if prefix.is_empty() && invocation.values.is_given("prefix") {
        return Err(Failure::arguments("--prefix is empty: to import all keys, leave the flag out"));
    }
    ensure_vacant(&directories)?;

    // The first connection is not retried forever, because the address or a certificate may be wrong.
    let settings = Arc::new(Settings {
        is_quiet: true,
        is_quorate_ctl: true,
        is_long_running: true,
        ..Settings::clone(&*invocation.settings()?)
    });
    let mut client = Client::new(&settings).await?;
    client.connection(client.command_deadline()).await?;
    if !prefix.is_empty() && final_state::count_keys(&mut client, &prefix).await? == 0 {
        return Err(Failure::failed(format!("no key begins with {}; check --prefix", quote(&prefix))));
    }
    let mut source = Source::new(client);

    let mut interrupt = Interrupt::listen()?;
    let mut builder = Builder::start(directories.clone(), cluster.clone(), prefix.clone());
    let end = tokio::select! {
        end = copy_and_follow(&mut source, &mut builder, &prefix, cut_over) => end,
        () = interrupt.wait() => Err(interrupted()),
    };
    let (revision, keys) = end.as_ref().map_or((0, 0), |end| (end.revision, end.keys));
    // A second signal exits at once. The next import removes the leftover files.
    let built = tokio::select! {
        built = builder.finish(end) => built?,
        () = interrupt.wait() => return Err(interrupted()),
    };

    let data = directories.data.display();
    let (note, next) = (fingerprint_note(&cluster, &built), next_step(&invocation.values, &directories));
    let part = match built.checkpoint.revision {
        _ if prefix.is_empty() => String::new(),
        first => {
            format!("It has {} below {}, and continues at revision {first}.\n", counted(keys, "key"), quote(&prefix))
        }
    };
    write_out(format!("Cut over at revision {revision}: {data} is ready.\n{part}{note}{next}\n").as_bytes())?;

    // A client may have written at the last moment. If etcd is stopped by now, there is nothing to check.
    let lacking = match revision::newest(source.client()).await {
        Ok(newest) if newest > revision && prefix.is_empty() => revisions(newest - revision),
        Ok(newest)
            if newest > revision && final_state::has_changed(source.client(), &prefix, revision, keys).await? =>
        {
            format!("changes below {}", quote(&prefix))
        }
        _ => return Ok(()),
    };
    Err(Failure::failed(format!(
        "a client still wrote to the old cluster: {data} lacks {lacking}. Stop the client, remove the directory and import again"
    )))
}

/// Feeds the builder until the cut-over, and returns the state of etcd at that time.
async fn copy_and_follow(
    source: &mut Source,
    builder: &mut Builder,
    prefix: &[u8],
    cut_over: CutOver,
) -> Result<FinalState, Failure> {
    let download = builder.claimed().await?;
    let cluster_id = source.download(&download).await?;
    let backup = builder.copy().await?;
    let users = AuthMonitor::of(&backup, download, source).await?;

    let advice = match cut_over {
        CutOver::Now => String::new(),
        CutOver::OnCommand if prefix.is_empty() => {
            format!(" When all clients have stopped writing to etcd, type: {CUT_OVER}")
        }
        CutOver::OnCommand => {
            format!(" When all clients have stopped writing below {}, type: {CUT_OVER}", quote(prefix))
        }
    };
    write_out(format!("Copied revision {}, and following.{advice}\n", backup.revision).as_bytes())?;

    let progress = Progress::new(cluster_id, backup.revision, prefix);
    let (watch_source, monitor_source) = (source.clone(), source.clone());
    let final_state = async {
        if cut_over == CutOver::OnCommand {
            wait_for_cut_over().await;
        }
        final_state::read(source, &progress, &users, &backup).await
    };
    tokio::select! {
        end = final_state => end,
        Err(failure) = changes::follow(watch_source, &progress, builder) => Err(failure),
        Err(failure) = monitor(monitor_source, &progress, &users) => Err(failure),
        failure = builder.failed() => Err(failure),
    }
}

/// Detects changed users early, while clients still run, and reports the progress.
async fn monitor(mut source: Source, progress: &Progress, users: &AuthMonitor) -> Result<Infallible, Failure> {
    let mut reported = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let attempt = async |client: &mut Client| {
            let newest = progress.poll(client).await?.revision;
            users.check_if_due(client).await?;
            Ok(newest)
        };
        let newest = source.retry("its revision and users", attempt).await?;

        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            eprintln!("at revision {}, {} behind", progress.copied(), revisions(newest - progress.copied()));
        }
    }
}

/// Returns when the user types [`CUT_OVER`]. It never returns if the input ends without that line.
async fn wait_for_cut_over() {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let mut input = stdin().lock();
        while let Ok(line) = read_line(&mut input) {
            if line == CUT_OVER {
                let _ = sender.send(());
                return;
            }
            if !line.is_empty() && stdin().is_terminal() {
                eprintln!("Type \"{CUT_OVER}\", or cancel the import with Ctrl-C.");
            }
        }
    });
    if receiver.await.is_err() {
        std::future::pending().await
    }
}

fn revisions(count: i64) -> String {
    counted(u64::try_from(count).unwrap_or(0), "revision")
}

fn interrupted() -> Failure {
    Failure::new(failure::INTERRUPTED, "the import was interrupted; run the same command to start it again")
}
