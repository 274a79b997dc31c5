//! `recover`: creates a single-node cluster from the data directory of a surviving member.
//!
//! It names every loss, and keeps the new directory only if the operator agrees.

use super::directories::{client_warning, directories, directories_text, path};
use anyhow::ensure;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::point::now_s;
use quorate_cli_common::progress::Progress;
use quorate_datadir::build::ensure_vacant;
use quorate_datadir::initial_cluster::NewCluster;
use quorate_datadir::layout::DataDirectories;
use quorate_datadir::recover::{LogEnd, RecoveryPreview, open_stopped};
use quorate_go_compat::counted;
use quorate_go_compat::flags::Values;
use quorate_store::meta::timeline::{NextSeries, TimelineStart};
use quorate_store::store::salvage::{Gap, Losses, UncertainTail};
use std::io::{BufRead, IsTerminal, Write};

/// The server's own default.
const NAME_DEFAULT: &str = "default";

pub(super) fn recover(values: &Values) -> Result<(), Failure> {
    let [from] = &values.words[..] else {
        return Err(Failure::arguments(
            "recover requires exactly one argument: the data directory of the surviving member",
        ));
    };
    let timeline_start = TimelineStart {
        revision_bump: values.uint("bump-revision"),
        bumps_at_start: !values.is_given("bump-revision"),
        ..TimelineStart::default()
    };
    let is_raised = timeline_start.bumps_at_start || timeline_start.revision_bump > 0;
    let old_wal = values.text("old-wal-dir");
    let source = DataDirectories { data: path(from), wal: (!old_wal.is_empty()).then(|| path(old_wal)) };
    let survivor = open_stopped(&source)?;
    let (old_name, old_urls) = survivor.member();
    // A member that exited before it published its name has none in its data.
    let old_name = if old_name.is_empty() { NAME_DEFAULT.to_owned() } else { old_name };
    let name = values.given("name").map_or(old_name, str::to_owned);
    let urls = values.given("initial-advertise-peer-urls").map_or_else(|| old_urls.join(","), str::to_owned);
    if urls.is_empty() {
        return Err(Failure::failed(
            "the data directory no longer says which member it belongs to: give --initial-advertise-peer-urls (and --name)",
        ));
    }
    let members: Vec<String> = urls.split(',').map(|url| format!("{name}={url}")).collect();
    let token = values.text("initial-cluster-token");
    let cluster = NewCluster::parse(&members.join(","), token, &name, &urls)
        .map_err(|error| Failure::failed(error.to_string()))?;
    let directories = directories(values, &format!("{name}.recovered"));
    ensure_vacant(&directories)?;

    let agree = |preview: &RecoveryPreview| {
        writeln!(std::io::stdout(), "{}", report(preview, is_raised).join("\n"))?;
        ensure!(values.is_set("yes") || is_agreed(&directories)?, "no data directory was created");
        Ok(())
    };
    let mut progress = Progress::new("records");
    let backup = Some(NextSeries { series_id: rand::random::<u64>().max(1), unix_s: now_s(), ..NextSeries::default() });
    let timeline_start = TimelineStart { backup, ..timeline_start };
    let built = survivor.recover(&directories, &cluster, timeline_start, move |count| progress.update(count), agree)?;

    println!("Recovered into {}: revision {}", directories.data.display(), built.checkpoint.revision);
    if let Some(series) = built
        .checkpoint
        .backup
        .as_ref()
        .and_then(|backup| backup.series.as_ref())
        .filter(|series| series.series_id != 0)
    {
        println!(
            "The backup continues in {}, as a new backup series. If this cluster is a copy, stop its backup with `quorate ctl backup stop`, or make the copy with `quorate recover --drill`.",
            series.url
        );
    }
    println!("Start it with: quorate server --name {name} {}", directories_text(&directories));
    eprintln!("{}", client_warning(&built));
    Ok(())
}

fn report(preview: &RecoveryPreview, is_raised: bool) -> Vec<String> {
    let RecoveryPreview { index, revision, losses, .. } = preview;
    let (keys, leases) = (counted(preview.keys, "key"), counted(preview.leases, "lease"));
    let kept = if losses.is_empty() { "everything" } else { "all that is not named below," };
    let mut lines = vec![format!("Kept: {kept} up to entry {index}: revision {revision}, {keys}, {leases}")];
    if preview.uncommitted > 0 {
        lines.push(format!(
            "Kept: among them {} entries that this member did not know to be committed: they may have been acknowledged",
            preview.uncommitted
        ));
    }
    if losses.rebuilt > 0 {
        lines.push(format!("Repaired: {}, proven by checksum", counted(losses.rebuilt, "broken record")));
    }

    lines.extend(preview.members_lost.iter().map(|(id, name, urls)| format!("Lost: member {id:x} {name} {urls}")));
    if !preview.members_lost.is_empty() {
        lines.push(
            "Lost: whatever the other members committed and this one had not learned of, acknowledged writes included"
                .to_owned(),
        );
    }
    report_store(losses, &mut lines);
    lines.extend(match &preview.log_end {
        LogEnd::Marked => None,
        LogEnd::Unmarked => Some(format!(
            "Note: the log has no mark of a clean stop, so damage to its last writes would not show. Revisions after {revision}, if \
             clients saw any, are in doubt"
        )),
        LogEnd::Lost(damage) => Some(format!(
            "Lost: what the log holds behind its damage ({damage}). Revisions after {revision} are in doubt: acknowledged writes to \
             any key may be missing, and so may changes of leases, users and permissions"
        )),
    });

    if is_raised {
        lines.push(String::from(
            "Changed: the revision jumps, and watchers and caches of the old cluster start over; older values are \
             gone (--bump-revision 0 keeps both as they are)",
        ));
    } else {
        lines.extend(
            losses
                .compacted
                .map(|at| format!("Changed: the history before revision {at} is not whole, and is compacted")),
        );
        lines.push("Note: the revision is not raised. Watchers and caches that saw later revisions of the old cluster can be misled".to_owned());
    }
    lines
}

fn report_store(losses: &Losses, lines: &mut Vec<String>) {
    for (key, revision) in &losses.keys {
        lines.push(format!(
            "Lost: the value of key \"{}\", written at revision {revision}; it is gone",
            key.escape_ascii()
        ));
    }
    lines.extend(
        losses
            .expired
            .iter()
            .map(|key| format!("Changed: key \"{}\" is deleted, since its lease has ended", key.escape_ascii())),
    );
    lines.extend(losses.outdated.iter().map(|key| format!("Lost: later writes to key \"{}\"", key.escape_ascii())));
    if losses.versions > 0 {
        lines.push(format!("Lost: {} that had been overwritten or deleted", counted(losses.versions, "older value")));
    }
    for Gap { path, offset, bytes, first, last } in &losses.gaps {
        lines.push(format!(
            "Lost: {bytes} bytes at offset {offset} of {path}, with the names of their keys. Revisions {first} to {last} are in \
             doubt: a key that was last changed then may be missing, have an older value, or be back after its deletion"
        ));
    }
    if let Some(UncertainTail { revision, keys }) = &losses.doubt {
        lines.push(format!(
            "In doubt: revisions from {revision} on. These writes depend on lost data, and may have had another outcome"
        ));
        lines.extend(keys.iter().map(|key| format!("In doubt: key \"{}\"", key.escape_ascii())));
    }
}

fn is_agreed(directories: &DataDirectories) -> anyhow::Result<bool> {
    ensure!(
        std::io::stdin().is_terminal(),
        "cannot ask for confirmation, because standard input is not a terminal: give --yes to continue"
    );
    print!("Create a single-node cluster in {}? [y/N] ", directories.data.display());
    let _ = std::io::stdout().flush();
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_loss_is_named() {
        let preview = RecoveryPreview {
            index: 12,
            revision: 9,
            uncommitted: 1,
            members_lost: vec![(0xab, "m1".to_owned(), "http://b:2380".to_owned())],
            keys: 3,
            leases: 1,
            log_end: LogEnd::Lost("wal/1.wal: corrupt at offset 30000".to_owned()),
            losses: Losses {
                keys: (0..2_000).map(|number| (format!("k{number}").into(), 7)).collect(),
                expired: vec!["lock".into()],
                outdated: ["late".into()].into(),
                versions: 4,
                compacted: Some(10),
                gaps: vec![Gap { path: "store/1.seg".to_owned(), offset: 500, bytes: 20, first: 3, last: 5 }],
                doubt: Some(UncertainTail { revision: 8, keys: ["two\nlines".into()].into() }),
                rebuilt: 2,
            },
        };
        let text = report(&preview, false).join("\n");
        assert!(!text.contains("everything"));
        for part in [
            "up to entry 12",
            "Lost: member ab m1 http://b:2380",
            "among them 1 entries",
            "the revision is not raised",
            "offset 30000). Revisions after 9",
            "key \"k1999\", written at revision 7",
            "key \"lock\" is deleted",
            "later writes to key \"late\"",
            "4 older values",
            "20 bytes at offset 500 of store/1.seg",
            "Revisions 3 to 5",
            "revisions from 8 on",
            "In doubt: key \"two\\nlines\"",
            "history before revision 10",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }

        let whole =
            RecoveryPreview { members_lost: Vec::new(), log_end: LogEnd::Marked, losses: Losses::default(), ..preview };
        assert!(report(&whole, true).iter().all(|line| line.starts_with("Kept") || line.starts_with("Changed")));
    }
}
