//! `import`: the live migration from etcd. It copies a running etcd into a new member's data directory, and follows its
//! changes until the user types `cut over`.
//!
//! `quorate_datadir::follow` writes the directory. Invariants: revisions stay those of etcd. The directory either has every
//! change that etcd acknowledged before the import's last request, or does not exist.

mod builder;
mod changes;
mod ending;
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
use self::changes::Position;
use self::source::Source;
use self::users::Users;
use super::line::read_line;
use super::revision;
use crate::client::Client;
use crate::invocation::Invocation;
use crate::settings::Settings;
use quorate_cli_common::failure::{self, Failure};
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::new_member::{cluster, directories, fingerprint_note, next_step};
use quorate_cli_common::print::write_out;
use quorate_go_compat::counted;

/// The words that end the following.
const CUT_OVER: &str = "cut over";
/// Between two looks at etcd's revision and users.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Between two lines that say how far behind the directory is.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// When the following ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CutOver {
    /// As soon as everything is there.
    Now,
    /// When the user types the words.
    OnOrder,
}

/// `import`
pub(crate) async fn import(mut run: Invocation) -> Result<(), Failure> {
    if !run.words().is_empty() {
        return Err(Failure::arguments(
            "import takes no arguments: --endpoints names the etcd, --data-dir the new directory",
        ));
    }
    let cluster = cluster(&run.values).map_err(Failure::failed)?;
    let directories = directories(&run.values, &format!("{}.quorate", run.values.text("name")));
    let cut_over = if run.values.is_set("now") { CutOver::Now } else { CutOver::OnOrder };
    ensure_vacant(&directories)?;

    // An etcd that was never reached is not waited for: the address or a certificate may be wrong.
    let settings = Arc::new(Settings { is_quiet: true, speaks_plainly: true, ..Settings::clone(&*run.settings()?) });
    let mut client = Client::new(&settings).await?;
    client.connection(client.command_deadline()).await?;
    let mut source = Source::new(client);

    let mut interrupt = Interrupt::listen()?;
    let mut builder = Builder::start(directories.clone(), cluster.clone());
    let end = tokio::select! {
        end = copy_and_follow(&mut source, &mut builder, cut_over) => end,
        () = interrupt.wait() => Err(interrupted()),
    };
    // After a second signal the next run removes what is left.
    let built = tokio::select! {
        built = builder.finish(end) => built?,
        () = interrupt.wait() => return Err(interrupted()),
    };

    let (revision, data) = (built.checkpoint.revision, directories.data.display());
    let (note, next) = (fingerprint_note(&cluster, &built), next_step(&run.values, &directories));
    write_out(format!("Cut over at revision {revision}: {data} is ready.\n{note}{next}\n").as_bytes())?;

    // A client may have written at the last moment. If etcd is stopped by now, there is nothing to check.
    match revision::newest(source.client()).await {
        Ok(newest) if newest > revision => Err(Failure::failed(format!(
            "a client still wrote to the old cluster: {data} lacks {}. Stop the client, remove the directory and import again",
            revisions(newest - revision)
        ))),
        _ => Ok(()),
    }
}

/// Feeds the builder until the cut-over, and returns the state of etcd at that time.
async fn copy_and_follow(source: &mut Source, builder: &mut Builder, cut_over: CutOver) -> Result<FinalState, Failure> {
    let download = builder.claimed().await?;
    let cluster_id = source.download(&download).await?;
    let backup = builder.copy().await?;
    let users = Users::of(&backup, download, source).await?;

    let advice = match cut_over {
        CutOver::Now => String::new(),
        CutOver::OnOrder => format!(" When all clients have stopped writing to etcd, type: {CUT_OVER}"),
    };
    write_out(format!("Copied revision {}, and following.{advice}\n", backup.revision).as_bytes())?;

    let position = Position::new(cluster_id, backup.revision);
    let (following, looking) = (source.clone(), source.clone());
    let ending = async {
        if cut_over == CutOver::OnOrder {
            ordered().await;
        }
        ending::find(source, &position, &users, &backup).await
    };
    tokio::select! {
        end = ending => end,
        Err(failure) = changes::follow(following, &position, builder) => Err(failure),
        Err(failure) = look(looking, &position, &users) => Err(failure),
        failure = builder.failed() => Err(failure),
    }
}

/// Notices changed users while clients still run, and reports the progress.
async fn look(mut source: Source, position: &Position, users: &Users) -> Result<Infallible, Failure> {
    let mut reported = Instant::now();
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let look = async |client: &mut Client| {
            let newest = position.look(client).await?.revision;
            users.check_if_due(client).await?;
            Ok(newest)
        };
        let newest = source.persist("its revision and users", look).await?;

        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            eprintln!("at revision {}, {} behind", position.copied(), revisions(newest - position.copied()));
        }
    }
}

/// Returns when the user types the words. Input that ends without them orders nothing.
async fn ordered() {
    let (order, ordered) = oneshot::channel();
    std::thread::spawn(move || {
        let mut input = stdin().lock();
        while let Ok(line) = read_line(&mut input) {
            if line == CUT_OVER {
                let _ = order.send(());
                return;
            }
            if !line.is_empty() && stdin().is_terminal() {
                eprintln!("Type \"{CUT_OVER}\", or cancel the import with Ctrl-C.");
            }
        }
    });
    if ordered.await.is_err() {
        std::future::pending().await
    }
}

fn revisions(count: i64) -> String {
    counted(u64::try_from(count).unwrap_or(0), "revision")
}

fn interrupted() -> Failure {
    Failure::new(failure::INTERRUPTED, "the import was interrupted; run the same command to start it again")
}
