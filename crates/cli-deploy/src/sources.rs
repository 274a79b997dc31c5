//! The configuration of a cluster: `cluster.yaml`, each member's `member.yaml`, and the files that are generated from them.
//!
//! A member reads one complete `quorate.yaml`, so a member of any release can use it. Invariant: generating that file
//! loses no edit. Its first line has a checksum, and an edited file stays until the sources have the same values.

pub(crate) use super::directory::OWN_FILE;
use super::directory::{Directory, Files};
use super::document::{Document, Entry};
use super::member::{Member, MemberEntry, ensure_distinct, update_initial_cluster};
use anyhow::{Context, ensure};
use quorate_go_compat::hex;
use ring::digest::{SHA256, digest};
use serde_json::Value;

pub(crate) const SHARED_FILE: &str = "cluster.yaml";
/// The subdirectory of a member has this file if `quorate adopt` has written it.
pub(crate) const ADOPTION_FILE: &str = "adopted.yaml";
pub(crate) const CONFIG_FILE: &str = "quorate.yaml";
/// The first line of a generated file. The checksum of the other lines follows it.
const HEADER: &str = "# Do not edit: `quorate init` generates this file from cluster.yaml and member.yaml. Checksum: ";
const MEMBER_LIST: &str = "initial-cluster";

/// A new member must not inherit these keys, even if all present members have the same value.
const NEVER_SHARED: [&str; 9] = [
    "name",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "listen-client-urls",
    "listen-peer-urls",
    "distributed-tracing-instance-id",
    "force-new-cluster",
    "quorate-leader-priority",
    "quorate-replica",
];

pub(crate) struct Sources {
    pub(crate) shared: Source,
    pub(crate) members: Vec<MemberSource>,
    /// What the operator must be told once the files are written.
    pub(crate) warnings: Vec<String>,
}

/// A file that the operator edits. It is written only if a command changes it.
#[derive(Default)]
pub(crate) struct Source {
    pub(crate) document: Document,
    /// The text of the document when it was read. `None` if the file did not exist.
    read: Option<String>,
}

pub(crate) struct MemberSource {
    pub(crate) name: String,
    pub(crate) own: Source,
    /// The keys of `quorate.yaml`, if it exists.
    generated: Option<Document>,
}

impl Source {
    fn new(document: Document) -> Self {
        Self { document, read: None }
    }

    fn load(directory: &Directory, file: &str, warnings: &mut Vec<String>) -> anyhow::Result<Self> {
        let Some(text) = directory.read_if_present(file)? else { return Ok(Self::default()) };
        let document = parse(directory, file, &text, warnings)?;
        Ok(Self { read: Some(document.text()), document })
    }

    fn write(&self, file: &str, files: &mut Files) {
        let text = self.document.text();
        if self.read.as_ref() != Some(&text) {
            files.add(file, text);
        }
    }
}

impl MemberSource {
    /// Returns `None` for a user's subdirectory, and for a copy of a member's subdirectory under another name.
    fn load(
        directory: &Directory,
        name: &str,
        shared: &Source,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Option<Self>> {
        let [own_file, config_file] = [OWN_FILE, CONFIG_FILE].map(|file| format!("{name}/{file}"));
        let own = Source::load(directory, &own_file, warnings)?;
        let text = directory.read_if_present(&config_file)?;
        let generated = text.as_ref().map(|text| parse(directory, &config_file, text, warnings)).transpose();
        let generated = generated
            .map_err(|error| anyhow::anyhow!("{error:#}. If you have not edited this generated file, delete it"))?;

        let is_named = |keys: &Document| keys.string("name") == Some(name);
        if !is_named(&own.document) && !generated.as_ref().is_some_and(is_named) {
            return Ok(None);
        }
        for (source, file) in [(shared, SHARED_FILE), (&own, &own_file)] {
            ensure!(
                source.read.is_some(),
                "{} is missing. Restore it. If release 0.4.0 wrote the directory, run `quorate init` of release 0.7.0 on it once",
                directory.show(file)
            );
        }
        ensure!(
            is_named(&own.document),
            "the name in the files of {} was changed, but a member has the name of its directory. Set `name: {name}` again. \
             For another name, add a new member, and retire this one",
            directory.show(name)
        );

        let member = Self { name: name.to_owned(), own, generated };
        if let Some(edited) = member.generated.as_ref().filter(|_| text.is_some_and(|text| !is_generated(&text))) {
            let keys = edited.differences(&member.config(shared)).join(", ");
            ensure!(
                keys.is_empty(),
                "{} was edited, and differs in {keys} from {SHARED_FILE} and {OWN_FILE}. Enter the values that you want to keep \
                 there, and delete the edited file",
                directory.show(&config_file)
            );
        }
        Ok(Some(member))
    }

    /// Returns the member's complete configuration.
    pub(crate) fn config(&self, shared: &Source) -> Document {
        self.own.document.merged_over(&shared.document)
    }
}

impl Sources {
    pub(crate) fn new(shared: Document) -> Self {
        Self { shared: Source::new(shared), members: Vec::new(), warnings: Vec::new() }
    }

    /// Splits the complete configurations of running members into shared and own settings. The members keep their order.
    pub(crate) fn of_adopted(configs: &[&Document]) -> Self {
        let member = |config: &&Document| {
            let name = config.string("name").unwrap_or_default().to_owned();
            MemberSource { name, own: Source::default(), generated: None }
        };
        let mut sources = Self { members: configs.iter().map(member).collect(), ..Self::new(Document::default()) };
        for key in distinct(configs.iter().flat_map(|config| config.keys())) {
            sources.distribute(&key, configs.iter().map(|config| config.entry(&key).cloned()).collect());
        }
        sources
    }

    /// Reads the sources. A directory of `make.sh` has no members.
    pub(crate) fn load(directory: &Directory) -> anyhow::Result<Self> {
        let (mut members, mut warnings) = (Vec::new(), Vec::new());
        let shared = Source::load(directory, SHARED_FILE, &mut warnings)?;
        for name in directory.leaf_directories()? {
            members.extend(MemberSource::load(directory, &name, &shared, &mut warnings)?);
        }
        Ok(Self { shared, members, warnings })
    }

    /// Returns whether a member was added or removed, or has other client URLs, since the files were generated.
    pub(crate) fn has_other_members(&self, directory: &Directory) -> anyhow::Result<bool> {
        let cluster = self.member_entries(directory)?;
        Ok(self.members.iter().any(|member| {
            let Some(generated) = &member.generated else { return !directory.has(&member.name) };
            let mut wanted = member.config(&self.shared);
            update_initial_cluster(&mut wanted, &cluster);
            [MEMBER_LIST, "advertise-client-urls"].iter().any(|key| generated.get(key) != wanted.get(key))
        }))
    }

    /// Gives each member its wanted value of a key. The value of a majority becomes the shared one.
    fn distribute(&mut self, key: &str, mut wanted: Vec<Option<Entry>>) {
        fn value(entry: &Option<Entry>) -> Option<&Value> {
            entry.as_ref().map(|entry| &entry.value)
        }

        // The lists become equal when they are generated, so they do not belong in a member's own file.
        if key == MEMBER_LIST {
            let first = wanted.iter().flatten().next().cloned();
            wanted.iter_mut().filter(|entry| entry.is_some()).for_each(|entry| entry.clone_from(&first));
        }

        let votes = |entry: &Option<Entry>| wanted.iter().filter(|other| value(other) == value(entry)).count();
        match wanted.iter().find(|entry| 2 * votes(entry) > wanted.len()) {
            Some(Some(entry)) if may_be_shared(entry) => self.shared.document.set(entry.clone()),
            Some(None) => self.shared.document.remove(key),
            _ => {}
        }

        for (member, entry) in self.members.iter_mut().zip(wanted) {
            if value(&entry) == self.shared.document.get(key) {
                member.own.document.remove(key);
            } else {
                member.own.document.set(entry.unwrap_or_else(|| Entry::new(key, Value::Null)));
            }
        }
    }

    pub(crate) fn find(&self, name: &str) -> Option<&MemberSource> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Adds a member that has the shared settings, and nothing of any other member.
    pub(crate) fn add(&mut self, member: &Member) {
        let mut own = member.own_settings();
        if self.shared.document.string("initial-cluster-state") != Some("auto") {
            own.set(Entry::new("initial-cluster-state", "auto"));
        }

        let name = member.name.clone();
        let has_own = |key: &&str| self.members.iter().all(|other| other.own.document.get(key).is_some());
        let lacks = |key: &&str| !own.has(key) && !self.shared.document.has(key) && !NEVER_SHARED.contains(key);
        let keys = self.members.iter().take(1).flat_map(|first| first.own.document.keys());
        let missing: Vec<&str> = keys.filter(has_own).filter(lacks).collect();
        if !missing.is_empty() {
            let keys = missing.join(", ");
            self.warnings.push(format!("every other member has its own {keys}. Set that in {name}/{OWN_FILE}, too"));
        }

        self.members.push(MemberSource { name, own: Source::new(own), generated: None });
    }

    /// Returns the members in the order of their names, with their URLs.
    pub(crate) fn member_entries(&self, directory: &Directory) -> anyhow::Result<Vec<MemberEntry>> {
        let read = |member: &MemberSource| {
            let file = || directory.show(&format!("{}/{OWN_FILE}", member.name));
            MemberEntry::read(&member.name, &member.config(&self.shared)).with_context(file)
        };
        let mut cluster = self.members.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?;
        cluster.sort_by(|one, other| one.name.cmp(&other.name));
        ensure_distinct(&cluster)?;
        Ok(cluster)
    }

    /// Returns the directory that holds a member's files on its machine.
    pub(crate) fn config_dir(&self) -> &str {
        let documents = self.members.iter().map(|member| &member.own.document);
        let mut documents = [&self.shared.document].into_iter().chain(documents);
        let certificate = documents.find_map(|keys| keys.get("peer-transport-security")?["cert-file"].as_str());
        certificate.map_or("/etc/quorate", |path| path.rsplit_once('/').map_or(".", |(directory, _)| directory))
    }

    /// Adds the sources and the generated files that differ from those in the directory.
    pub(crate) fn generate(&mut self, directory: &Directory, files: &mut Files) -> anyhow::Result<()> {
        let cluster = self.member_entries(directory)?;
        let mut dropped = update_initial_cluster(&mut self.shared.document, &cluster);
        for member in &mut self.members {
            dropped.extend(update_initial_cluster(&mut member.own.document, &cluster));
            member.own.write(&format!("{}/{OWN_FILE}", member.name), files);
        }
        self.shared.write(SHARED_FILE, files);

        for entry in distinct(dropped.iter().map(String::as_str)) {
            self.warnings.push(format!("{entry} was removed from {MEMBER_LIST}, because no member's directory has it"));
        }

        for member in &self.members {
            let keys = member.config(&self.shared).bare_text();
            let text = format!("{HEADER}{}\n{keys}", checksum(&keys));
            files.update(directory, format!("{}/{CONFIG_FILE}", member.name), &text);
        }
        Ok(())
    }
}

fn parse(directory: &Directory, file: &str, text: &str, warnings: &mut Vec<String>) -> anyhow::Result<Document> {
    let document = Document::read(text).with_context(|| directory.show(file))?;
    // An empty file is an accident, such as a failed edit. Using it would drop TLS or a member from the generated files.
    ensure!(
        !document.bare_text().is_empty(),
        "{} has no settings. Restore the file. If it is a {CONFIG_FILE}, you can also delete it",
        directory.show(file)
    );

    let warning = |key: &String| format!("{} has {key} more than once. The last value counts", directory.show(file));
    warnings.extend(document.repeated.iter().map(warning));
    Ok(document)
}

/// An address to listen on suits every machine only if it is a wildcard, or on the loopback interface.
fn may_be_shared(entry: &Entry) -> bool {
    let suits_all = |address: &str| {
        let address = address.trim().rsplit("//").next().unwrap_or_default();
        [":", "0.0.0.0:", "[::]:", "127.0.0.1:", "localhost:"].iter().any(|host| address.starts_with(host))
    };
    let is_portable = entry.value.as_str().is_some_and(|addresses| addresses.split(',').all(suits_all));
    !NEVER_SHARED.contains(&entry.key.as_str()) && (is_portable || !entry.key.contains("listen"))
}

/// Returns whether some directory has generated this file, and nobody has edited it since.
pub(crate) fn is_generated(text: &str) -> bool {
    // Git may have changed the line ends.
    let text = text.replace("\r\n", "\n");
    text.strip_prefix(HEADER).and_then(|rest| rest.split_once('\n')).is_some_and(|(sum, rest)| sum == checksum(rest))
}

fn checksum(text: &str) -> String {
    hex(&digest(&SHA256, text.as_ref()).as_ref()[..8])
}

/// Returns each word once, in the order of its first appearance.
pub(crate) fn distinct<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut seen = std::collections::BTreeSet::new();
    words.filter(|word| seen.insert(*word)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::tls::test_certificates::Directory as TemporaryDirectory;

    #[test]
    fn a_file_without_settings_is_refused() {
        for file in [SHARED_FILE, "m1/member.yaml", "m1/quorate.yaml"] {
            for text in ["", "# only a comment\n", "{}"] {
                let files = TemporaryDirectory::new("sources");
                std::fs::create_dir(files.path().join("m1")).unwrap();
                files.write(SHARED_FILE, "enable-v2: false\n");
                files.write("m1/member.yaml", "name: m1\n");
                files.write(file, text);

                let directory = Directory::open(files.path().to_owned()).unwrap();
                let refusal = Sources::load(&directory).err().expect("it is refused");
                assert!(refusal.to_string().contains(&format!("{file} has no settings")), "{refusal}");
            }
        }
    }
}
