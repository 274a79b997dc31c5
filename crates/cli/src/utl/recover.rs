//! `recover`: a new cluster of one member, out of a folder that survived.
//!
//! Invariant: what would be lost is shown first, and nothing is made unless somebody agreed.

use super::folders::{client_warning, folders, folders_text, path};
use crate::ctl::failure::Failure;
use crate::point::now_s;
use crate::progress::Progress;
use quorate_datadir::build::ensure_vacant;
use quorate_datadir::initial_cluster::NewCluster;
use quorate_datadir::layout::Folders;
use quorate_datadir::recover::{Outlook, survey};
use quorate_go_compat::flags::Values;
use quorate_store::meta::history::{Beginning, NextOrder};
use std::io::{BufRead, IsTerminal, Write};

/// The server's own default.
const NAME_DEFAULT: &str = "default";
/// Keys that are named each.
const KEYS_NAMED_MAX: usize = 1_000;

pub(super) fn recover(values: &Values) -> Result<(), Failure> {
    let [from] = &values.words[..] else {
        return Err(Failure::arguments(
            "recover requires exactly one argument: the data folder of the surviving member",
        ));
    };
    let revision_bump = values.uint("bump-revision");
    let old_wal = values.text("old-wal-dir");
    let source = Folders { data: path(from), wal: (!old_wal.is_empty()).then(|| path(old_wal)) };
    let survivor = survey(&source)?;
    let (old_name, old_urls) = survivor.member();
    // A member that ended before it could tell its name has none in its own data.
    let old_name = if old_name.is_empty() { NAME_DEFAULT.to_owned() } else { old_name };
    let name = values.given("name").map_or(old_name, str::to_owned);
    let urls = values.given("initial-advertise-peer-urls").map_or_else(|| old_urls.join(","), str::to_owned);
    if urls.is_empty() {
        return Err(Failure::failed(
            "which member this was is not known any more: give --initial-advertise-peer-urls (and --name)",
        ));
    }
    let members: Vec<String> = urls.split(',').map(|url| format!("{name}={url}")).collect();
    let token = values.text("initial-cluster-token");
    let cluster = NewCluster::parse(&members.join(","), token, &name, &urls).map_err(Failure::failed)?;
    let folders = folders(values, &format!("{name}.recovered"));
    ensure_vacant(&folders)?;
    print!("{}", outlook_text(&survivor.outlook(), revision_bump));
    if !values.is_set("yes") && !is_agreed(&folders)? {
        return Err(Failure::failed("nothing was made"));
    }
    let mut progress = Progress::new("records");
    let backup = Some(NextOrder { run: rand::random::<u64>().max(1), unix_s: now_s(), ..NextOrder::default() });
    let beginning = Beginning { revision_bump, backup, ..Beginning::default() };
    let built = survivor.recover(&folders, &cluster, beginning, &mut |count| progress.tell(count))?;
    drop(progress);
    println!("Recovered into {}: revision {}", folders.data.display(), built.checkpoint.revision);
    if let Some(order) = built.checkpoint.backup.and_then(|backup| backup.order).filter(|order| order.run != 0) {
        println!(
            "The backup goes on in {}, as a new order. For a trial, end it with `quorate ctl backup stop`.",
            order.url
        );
    }
    println!("Start it with: quorate server --name {name} {}", folders_text(&folders));
    eprintln!("{}", client_warning(revision_bump));
    Ok(())
}

fn outlook_text(outlook: &Outlook, revision_bump: u64) -> String {
    // The entries may add or remove any number of keys and leases.
    let counts = if outlook.replayed == 0 {
        format!(", {} keys, {} leases", outlook.keys, outlook.leases)
    } else {
        String::new()
    };
    let mut text = format!(
        "Kept: everything up to entry {}: revision {} of the store and {} entries of the log behind it{counts}\n",
        outlook.index, outlook.revision, outlook.replayed
    );
    for (id, name, urls) in &outlook.members_lost {
        text.push_str(&format!("Lost: member {id:x} {name} {urls}\n"));
    }
    if !outlook.members_lost.is_empty() {
        text.push_str("Lost: whatever the other members committed and this one had not learned of, acknowledged writes included\n");
    }
    if let Some(damage) = &outlook.damage {
        text.push_str(&format!(
            "Lost: what the log holds behind its damage, acknowledged writes included ({damage})\n"
        ));
    }
    for (key, revision) in outlook.losses.keys.iter().take(KEYS_NAMED_MAX) {
        let key = key.escape_ascii();
        text.push_str(&format!("Lost: the value of key \"{key}\", written at revision {revision}; it is gone\n"));
    }
    if let more @ 1.. = outlook.losses.keys.len().saturating_sub(KEYS_NAMED_MAX) {
        text.push_str(&format!("Lost: the values of {more} more keys\n"));
    }
    if outlook.losses.versions > 0 {
        let versions = outlook.losses.versions;
        text.push_str(&format!("Lost: {versions} older values of keys whose newest one is there\n"));
    }
    for (path, offset, bytes) in &outlook.losses.gaps {
        text.push_str(&format!(
            "Lost: {bytes} bytes at offset {offset} of {path}, of which nobody knows what they were: keys written there may be \
             gone, have an older value, or be back after their deletion\n"
        ));
    }
    if outlook.uncommitted > 0 {
        text.push_str(&format!(
            "Kept: among them {} entries that this member did not know to be committed: they may have been acknowledged\n",
            outlook.uncommitted
        ));
    }
    text.push_str(&match revision_bump {
        0 => "Note: the revision is not raised. Watchers and caches that saw later revisions of the old cluster can be misled\n"
            .to_owned(),
        bump => format!(
            "Changed: the revision jumps by {bump}, and watchers and caches of the old cluster start over; older values are gone \
             (--bump-revision 0 keeps both as they are)\n"
        ),
    });
    text
}

fn is_agreed(folders: &Folders) -> Result<bool, Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::failed("nobody to ask: say --yes to go on"));
    }
    print!("Make a new cluster of one member in {}? [y/N] ", folders.data.display());
    let _ = std::io::stdout().flush();
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::store::salvage::Losses;

    #[test]
    fn losses_are_named_before_anything_is_made() {
        let outlook = Outlook {
            index: 12,
            revision: 9,
            replayed: 2,
            uncommitted: 1,
            members_lost: vec![(0xab, "m1".to_owned(), "http://b:2380".to_owned())],
            keys: 3,
            leases: 1,
            damage: Some("wal/1.wal: corrupt at offset 30000".to_owned()),
            losses: Losses {
                keys: vec![("a key".into(), 7)],
                versions: 4,
                gaps: vec![("store/1.seg".to_owned(), 500, 20)],
            },
        };
        let text = outlook_text(&outlook, 0);
        for part in [
            "up to entry 12",
            "Lost: member ab m1 http://b:2380",
            "among them 1 entries",
            "the revision is not raised",
            "offset 30000",
            "key \"a key\", written at revision 7",
            "4 older values",
            "20 bytes at offset 500 of store/1.seg",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(
            !outlook_text(
                &Outlook {
                    uncommitted: 0,
                    members_lost: Vec::new(),
                    damage: None,
                    losses: Losses::default(),
                    ..outlook
                },
                7
            )
            .contains("Lost")
        );
    }
}
