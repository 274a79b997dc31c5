//! What a member would lose if the directory replaced the configuration on its machine.

use super::directory::Directory;
use super::document::Document;
use super::member::update_initial_cluster;
use super::sources::{OWN_FILE, SHARED_FILE, Sources, is_generated};
use anyhow::{Context, anyhow};
use quorate_go_compat::user_file;
use std::path::Path;

/// The configuration that the package leaves on a new machine.
const EXAMPLE: &str = include_str!("../../../packaging/quorate.yaml");

pub(crate) fn parse(name: &str, bytes: &[u8]) -> anyhow::Result<Document> {
    let text = user_file::text(bytes).map_err(|error| anyhow!("the file on the machine of {name}: {error}"))?;
    Document::read(&text).with_context(|| format!("the file on the machine of {name}"))
}

/// Reads the intact top-level lines of a broken file, which still tell whose data the machine has, and where.
pub(crate) fn salvage(bytes: &[u8], wanted: &Document) -> Document {
    let text = String::from_utf8_lossy(bytes);
    let lines = text.lines().filter(|line| !line.starts_with([' ', '\t'])).filter_map(|line| Document::read(line).ok());
    lines.filter(|line| !line.bare_text().is_empty()).fold(wanted.clone(), |rest, line| line.merged_over(&rest))
}

/// Returns whether a configuration has just the settings that the package gave it.
pub(crate) fn is_example(installed: &Document) -> bool {
    let example = Document::read(EXAMPLE).expect("the package's file is valid");
    // An upgrade of the package leaves the file as it is, so it may lack the retention.
    installed.differences(&example).iter().all(|&key| key == "quorate-new-data-retention" && !installed.has(key))
}

/// Returns every reason not to replace a configuration, because one flag overrides them all.
pub(crate) fn objections(
    directory: &Directory,
    sources: &Sources,
    name: &str,
    bytes: &[u8],
) -> anyhow::Result<Vec<String>> {
    let (installed, text) = (parse(name, bytes)?, user_file::text(bytes).unwrap_or_default());
    let member =
        sources.find(name).with_context(|| format!("{} is not the directory of a member", directory.show(name)))?;
    let wanted = member.config(&sources.shared);

    let mut objections = Vec::new();
    if !directory.is_in_history(name, bytes)? {
        objections.extend(foreign_settings(directory, sources, name, &text, [installed.clone(), wanted.clone()])?);
    }
    for key in ["data-dir", "wal-dir"] {
        let [old, new] = [&installed, &wanted].map(|config| config.string(key));
        if old.map(Path::new) != new.map(Path::new) {
            let [old, new] = [old, new].map(|path| path.unwrap_or("its default"));
            objections.push(format!(
                "the {key} of {name} would change from {old} to {new}, where the member does not find its data. \
                 If you want that, first stop the member and move the data"
            ));
        }
    }
    Ok(objections)
}

/// Describes a file that this directory has not written, unless the directory has all of its settings.
fn foreign_settings(
    directory: &Directory,
    sources: &Sources,
    name: &str,
    text: &str,
    [mut installed, mut wanted]: [Document; 2],
) -> anyhow::Result<Option<String>> {
    let owner = installed.string("name").unwrap_or("default");
    if owner != name && !is_generated(text) {
        return Ok(Some(format!(
            "the machine of {name} has the configuration of a member named {owner:?}. Check its host. \
             If the machine is new, use `quorate deploy`"
        )));
    }

    // A file that was not generated need not name the members that were added after it was copied.
    if !is_generated(text) {
        let cluster = sources.member_entries(directory)?;
        update_initial_cluster(&mut installed, &cluster);
        update_initial_cluster(&mut wanted, &cluster);
    }

    let keys = installed.differences(&wanted);
    let origin = match is_generated(text) {
        true => "comes from another directory, or from another copy of this one",
        false => "was edited there",
    };
    Ok((!keys.is_empty()).then(|| {
        format!(
            "the configuration on the machine of {name} {origin}, and differs in {}. \
             Enter the values that you want to keep in {} or {}",
            keys.join(", "),
            directory.show(SHARED_FILE),
            directory.show(&format!("{name}/{OWN_FILE}")),
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_an_upgraded_package_is_still_its_example() {
        let with = |line| Document::read(&EXAMPLE.replace("quorate-new-data-retention: 24h", line)).unwrap();
        assert!(is_example(&with("")) && !is_example(&with("quorate-new-data-retention: 1h")));
    }
}
