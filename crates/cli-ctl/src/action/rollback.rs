//! `rollback`: does a point-in-time restore of some keys, by writing their earlier values.
//!
//! A key that another client changes after the comparison is not written. A key that is or was on a lease is left
//! alone, because it reflects the life of a running program. Nothing is written if the name leaves open which keys are meant,
//! or if Kubernetes would answer by deleting objects.

mod comparison;
mod difference;
mod events;
mod hazards;
mod mistakes;
mod order;
mod quota;
mod refusal;
mod revisions;
mod selection;
mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use serde_json::{Value, json};

use self::comparison::State;
use self::difference::{Difference, vanished};
use self::mistakes::{LATER_MAX, Undo};
use self::order::Step;
use self::refusal::{CONTROLLERS_STOPPED, Refusal};
use self::revisions::Revisions;
pub(super) use self::revisions::undo_list;
use self::selection::Selection;
use self::write::{WriteProgress, commit};
use super::change::{Change, shows_values};
use super::only_cluster::ensure_cluster;
use super::own_backup::Identity;
use super::revision::{point, revision_of, time_of};
use crate::client::Client;
use crate::invocation::Invocation;
use quorate_backup::restore_plan::{RestorePlan, format_time};
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::point::{Point, now_s};
use quorate_cli_common::print::{Format, write_out};
use quorate_cli_common::restored::Restored;
use quorate_go_compat::{counted, escape, quote};
use quorate_kubernetes::keys::is_service;
use quorate_kubernetes::objects::{is_being_deleted, is_object};

/// How long Kubernetes' controllers get to see one step, and to act on it.
const CONTROLLER_PAUSE: Duration = Duration::from_secs(2);
/// The verb for a key that does not exist.
const RESTORE: &str = "restore";
const VANISHED: &str = "restored, but deleted again. Unless they had expired, as finished Jobs do, stop \
                        kube-controller-manager, and repeat the command with --controllers-stopped. Missing";
const RESTART: &str = "Restart kube-controller-manager, unless none of the restored objects is an owner. Its garbage \
                       collector remembers them as deleted, and may delete their dependents later.";
const SERVICES: &str = "Kubernetes reserves the node ports and cluster IPs of restored Services only within 3 minutes, or when \
                        an API server starts. Create no Service until then.";
const ADD_REVISIONS: &str = "If a later revision is a mistake too, or a rollback of one, add it to --undo.";
const COMPARE_VALUES: &str =
    "Check whether the mistake was repeated. To reset these keys anyway, add --compare-values.";
const UNSEEN_DELETIONS: &str = "A deletion of a missing key leaves no trace. If a program has deleted one of the restored keys \
                                since the mistake, delete that key again.";
const RESTART_OWNERS: &str = "Restart a program that does not write its keys again by itself.";
const KEEP_STOPPED: &str =
    "Keep the controllers stopped until the command has succeeded. They may delete objects that were left out.";

/// `rollback`
pub(crate) async fn rollback(mut invocation: Invocation) -> Result<(), Failure> {
    let selections = Selection::read_all(&invocation.values)?;
    let compares_values = invocation.values.is_set("compare-values");
    let (point, undo) = match (invocation.values.given("to"), invocation.values.is_given("undo")) {
        (Some(to), false) => (point(to)?, None),
        (None, true) => {
            let revisions = Revisions::read(invocation.values.each("undo"))?;
            (Point::Revision(revisions.first() - 1), Some(Arc::new(Undo { revisions, compares_values })))
        }
        _ => return Err(Failure::arguments("give either --undo=REVISION, or --to with a revision or a time")),
    };
    let is_dry_run = invocation.values.is_set("dry-run");
    let (mut client, printer) = invocation.client().await?;
    ensure_cluster(&mut client, &invocation.values).await?;

    let (Origin { revision, description, backup }, mut earlier) = match invocation.values.text("backup") {
        "" => from_cluster(&mut client, point).await?,
        _ => from_backup(&invocation, &mut client, point).await?,
    };

    let (mut difference, mut present) = (Difference::default(), State::Cluster { revision: 0 });
    if let Some(undo) = &undo {
        let mistakes = match backup {
            Some(plan) => events::from_backup(&invocation.values, plan, &selections, undo).await?,
            None => events::from_cluster(&mut client, &selections, undo).await?,
        };
        eprintln!("The writes to undo came after {description}.");
        for (selection, mistakes) in selections.iter().zip(mistakes) {
            difference.undo(&mut client, selection, (undo, mistakes), &mut earlier, &mut present).await?;
        }
    } else {
        eprintln!("The values are those of {description}.");
        for selection in &selections {
            difference.compare(&mut client, selection, &mut earlier, &mut present).await?;
        }
    }

    let mut refusal = Refusal::new(&invocation.values);
    hazards::find(&mut client, &difference, (&mut earlier, &mut present), &mut refusal).await?;
    drop(earlier);

    let are_controllers_stopped = invocation.values.is_set(CONTROLLERS_STOPPED);
    let mut steps = if are_controllers_stopped { vec![difference.steps().concat()] } else { difference.steps() };
    quota::check(&mut client, &difference, &steps, &mut refusal).await;
    let verdict = refusal.into_result();
    let writes = !is_dry_run && verdict.is_ok();
    steps.retain(|step| writes && !step.is_empty());

    let (is_json, shows_values) = (printer.format == Format::Json, shows_values(&invocation.values));
    let target = undo.is_none().then_some(revision);
    if !is_json {
        write_out(plan_text(&difference, target, !writes, shows_values).as_bytes())?;
    } else if writes {
        // The JSON comes only after the writes, and an interrupted command must have said what it was writing.
        eprint!("{}", plan_text(&difference, target, is_dry_run, false));
    }

    let mut progress = WriteProgress::default();
    let mut written = write_steps(&mut client, &steps, &mut progress)
        .await
        .map_err(|error| format!("{error}; the rest was not written: check it with --dry-run, and try again"));
    if written.is_ok() {
        written = find_vanished(&mut client, &steps, &mut progress).await.map_err(|error| {
            format!("{error}; it is unknown whether the objects have stayed: check that with --dry-run")
        });
    }

    if is_json {
        write_out(format!("{}\n", report_json(&difference, revision, &progress, shows_values)).as_bytes())?;
    } else if !steps.is_empty() {
        let (keys, transactions) =
            (counted(progress.keys.len() as u64, "key"), counted(progress.revisions.len() as u64, "transaction"));
        write_out(format!("Rolled back {keys} in {transactions}.\n").as_bytes())?;
    }
    if undo.is_none()
        && (is_dry_run || !progress.keys.is_empty())
        && !invocation.values.is_given("kubernetes-namespace")
    {
        eprint!("{}", later_writes_text(&difference, &progress.revisions));
    }
    if undo.is_some() && difference.changes().any(|change| change.revision == 0) {
        eprintln!("{UNSEEN_DELETIONS}");
    }
    if difference
        .changes()
        .any(|change| change.wanted.is_some() && is_service(&change.key) && progress.keys.contains(&change.key))
    {
        eprintln!("{SERVICES}");
    }
    if !are_controllers_stopped && difference.returning().any(|key| progress.keys.contains(key)) {
        eprintln!("{RESTART}");
    }
    verdict?;
    let outcome = written.map_err(Failure::failed).and_then(|()| ensure_complete(&progress));
    if are_controllers_stopped && outcome.is_err() {
        eprintln!("{KEEP_STOPPED}");
    }
    outcome
}

fn ensure_complete(progress: &WriteProgress) -> Result<(), Failure> {
    let reasons = [
        ("another client changed in the meantime, so not written", &progress.conflicts),
        ("above the members' --max-request-bytes, so not written", &progress.refused),
        (VANISHED, &progress.vanished),
    ];
    let named = |(reason, keys): (&str, &Vec<Bytes>)| {
        let names: Vec<String> = keys.iter().map(|key| quote(key)).collect();
        (!names.is_empty()).then(|| format!("{reason}: {}", names.join(", ")))
    };
    let failures: Vec<String> = reasons.into_iter().filter_map(named).collect();
    if failures.is_empty() { Ok(()) } else { Err(Failure::failed(failures.join("; "))) }
}

async fn write_steps(client: &mut Client, steps: &[Step], progress: &mut WriteProgress) -> Result<(), CallError> {
    let bytes_max = client.settings().request_bytes_max;
    for (position, step) in steps.iter().enumerate() {
        if position > 0 {
            tokio::time::sleep(CONTROLLER_PAUSE).await;
        }
        progress.write(step, bytes_max, async |batch| commit(client, batch).await).await?;
    }
    Ok(())
}

/// Reads the restored Kubernetes objects again, since no pause is long enough for every controller.
async fn find_vanished(client: &mut Client, steps: &[Step], progress: &mut WriteProgress) -> Result<(), CallError> {
    let must_stay = |change: &&Change| {
        let is_lasting = change.wanted.as_deref().is_some_and(|value| is_object(value) && !is_being_deleted(value));
        is_lasting && progress.keys.contains(&change.key)
    };
    let objects: Vec<&Change> = steps.iter().flatten().filter(must_stay).collect();
    if !objects.is_empty() {
        tokio::time::sleep(CONTROLLER_PAUSE).await;
        progress.vanished = vanished(client, &objects, &progress.revisions).await?;
    }
    Ok(())
}

/// `target` is the revision of `--to`.
fn plan_text(difference: &Difference, target: Option<i64>, is_dry_run: bool, shows_values: bool) -> String {
    let lines: String = difference.changes().map(|change| change.line(RESTORE, shows_values)).collect();
    let kept_line = |(key, later): (&Bytes, &Vec<i64>)| {
        let revisions = match later.len() {
            0 => String::new(),
            1..=LATER_MAX => format!(", at {}", undo_list(later)),
            _ => format!(", at {} and later", undo_list(&later[..LATER_MAX])),
        };
        let end = if difference.recurring.contains(key) { ", and is again as the mistake left it" } else { "" };
        format!("keep    {}: changed again since{revisions}{end}\n", quote(key))
    };
    let kept: String = difference.kept.iter().map(kept_line).collect();
    let skipped: String =
        difference.on_leases.iter().map(|key| format!("skip    {}: is or was on a lease\n", quote(key))).collect();

    let total = counted(difference.changes().count() as u64, "key");
    let target = target.map_or_else(String::new, |revision| format!(" for revision {revision}"));
    let end = if is_dry_run { "; nothing was written" } else { "" };
    let notes = [
        (difference.kept.len(), "Left as they are, because changed again", ADD_REVISIONS),
        (difference.recurring.len(), "Of those, again as the mistake left them", COMPARE_VALUES),
        (difference.on_leases.len(), "Left as they are, because on leases", RESTART_OWNERS),
    ];
    let note = |(count, subject, advice)| {
        (count > 0).then(|| format!("{subject}: {}. {advice}\n", counted(count as u64, "key")))
    };
    let notes: String = notes.into_iter().filter_map(note).collect();
    format!("{lines}{kept}{skipped}{total} to write{target}{end}.\n{notes}")
}

/// Tells a user who may have meant to undo only a deletion that other writes are undone too. `written` are the rollback's revisions.
fn later_writes_text(difference: &Difference, written: &[i64]) -> String {
    let overwritten = difference.changes().filter(|change| change.revision != 0).count() as u64;
    if overwritten == 0 || difference.changes().all(|change| change.revision != 0) {
        return String::new();
    }

    let own = if written.is_empty() { String::new() } else { format!(",{}", undo_list(written)) };
    format!(
        "Besides restoring deleted keys, this undoes the later writes of {}. To undo only the mistake, replace --to with \
         --undo=REVISION{own}. `quorate ctl history PREFIX --prefix` shows its revisions.\n",
        counted(overwritten, "key")
    )
}

fn report_json(difference: &Difference, revision: i64, progress: &WriteProgress, shows_values: bool) -> Value {
    let object = |change: &Change| {
        let mut object = json!({ "action": change.verb(RESTORE), "key": escape(&change.key) });
        if shows_values {
            object["values"] = change.values().into();
        }
        object
    };
    let name = |key: &Bytes| escape(key);
    json!({
        "revision": revision,
        "changes": difference.changes().map(object).collect::<Value>(),
        "on_leases": difference.on_leases.iter().map(name).collect::<Value>(),
        "kept": difference.kept.keys().map(name).collect::<Value>(),
        "written": progress.keys.len(),
        "written_revisions": progress.revisions,
        "conflicts": progress.conflicts.iter().map(name).collect::<Value>(),
        "vanished": progress.vanished.iter().map(name).collect::<Value>(),
        "too_large": progress.refused.iter().map(name).collect::<Value>(),
    })
}

/// Where the earlier values come from.
struct Origin {
    revision: i64,
    /// The revision with its time and its cluster, for the user.
    description: String,
    backup: Option<RestorePlan>,
}

/// The revision of a point, and the keys that the cluster had then.
async fn from_cluster(client: &mut Client, point: Point) -> Result<(Origin, State), Failure> {
    let revision = revision_of(point, client).await?;
    let unix_s = match point {
        Point::Time { unix_s } => Some(unix_s.min(now_s())),
        Point::Revision(_) => time_of(client, revision).await,
    };
    let header = client.call_with_timeout(pb::StatusRequest {}).await.ok().and_then(|status| status.header);

    let when = unix_s.map_or_else(String::new, |unix_s| format!(" as of {}", format_time(unix_s)));
    let whose = header.map_or_else(String::new, |header| format!(", of cluster {:x}", header.cluster_id));
    let description = format!("revision {revision}{when}{whose}");
    Ok((Origin { revision, description, backup: None }, State::Cluster { revision }))
}

/// Reads the values of one point from a backup. A rollback deletes the keys that a restore point lacks, so the restore point must be
/// exactly the wanted one.
async fn from_backup(invocation: &Invocation, client: &mut Client, point: Point) -> Result<(Origin, State), Failure> {
    let cluster = Identity::of(client).await?;
    let (restored, outcome) = Restored::at(point.into(), &invocation.values).await?;
    if let (Point::Time { .. }, Some(warning)) = (point, &outcome.plan.warning) {
        return Err(Failure::failed(format!(
            "{warning} Specify an earlier time, or --to={}",
            outcome.reached.revision
        )));
    }

    let series = &outcome.plan.series;
    if !cluster.has_written(series) && invocation.values.text("backup-order").is_empty() {
        let whose = match series.manifest.as_ref().map(|manifest| manifest.cluster_id) {
            Some(id) if id != cluster.cluster_id => {
                format!("belongs to cluster {id:x}, and this is cluster {:x}", cluster.cluster_id)
            }
            _ => "is from before a recovery or restore, or from another cluster with the same ID".to_owned(),
        };
        let others = outcome.plan.other_cluster_note.as_ref().map_or_else(String::new, |note| format!(" {note}"));
        return Err(Failure::failed(format!(
            "that restore point {whose}.{others} To write those values here, add --backup-order={}",
            series.directory
        )));
    }

    quorate_cli_common::restored::print_notes(&outcome);
    let origin =
        Origin { revision: outcome.reached.revision, description: outcome.restore_point(), backup: Some(outcome.plan) };
    Ok((origin, State::Backup(Box::new(restored))))
}
