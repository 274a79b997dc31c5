//! Migrates a data directory of etcd at the start, and logs the result. [`quorate_datadir::adopt`] changes the files, and
//! [`crate::takeover`] agrees with the other members.

use super::ports::{Claims, Tls};
use crate::join;
use crate::takeover::{self, Role};
use quorate_datadir::adopt::{self, Adoption};
use quorate_datadir::layout::DataDirectories;
use quorate_etcd_releases::Release;
use quorate_etcd_releases::differences::{self, Condition, Difference};
use quorate_go_compat::Timestamp;
use quorate_proto::etcdserverpb::Member;
use quorate_recovery_rules::start::HeldData;
use quorate_server_config::Config;
use quorate_store::reader::StoreReader;
use std::fs::File;
use std::time::SystemTime;
use tokio::runtime::Runtime;

/// A committed import whose files are not in place yet.
pub(super) struct Adopted {
    role: Role,
    /// Keeps etcd out.
    _lock: File,
}

/// Makes the data directory this member's if it is etcd's. [`finish`] then puts the new files in place.
pub(super) fn adopt(config: &Config, runtime: &Runtime, tls: &Tls) -> anyhow::Result<Option<Adopted>> {
    let directory = config.directories.data.display().to_string();
    let waiting =
        || tracing::warn!(path = directory, "etcd or another member uses this directory; waiting until it exits");
    let steps = || {
        let Some(adoption) = Adoption::begin(&config.directories, Timestamp::of(SystemTime::now()), waiting)? else {
            return Ok(None);
        };

        log_differences(config, &adoption);
        for correction in &adoption.corrections {
            tracing::warn!("member-id" = format!("{:x}", correction.id), "{}", correction.text);
        }

        let lock = adoption.share_lock()?;
        let own = adoption.member();
        let is_alone = matches!(&own.members[..], [only] if only.id == own.log.member_id);
        let held = HeldData {
            cluster_id: own.cluster_id,
            member_id: own.log.member_id,
            members: own.members.clone(),
            last_index: own.log.index,
            force_record: config.directories.force_record(),
            ..HeldData::default()
        };
        let adopted = |role| Some(Adopted { role, _lock: lock });
        if is_alone || runtime.block_on(join::must_force(config, held, &tls.dialer))? {
            return import_alone(config, adoption).map(|()| adopted(Role::Source));
        }
        let lost = &config.cluster.lost_members;
        runtime
            .block_on(async { takeover::run(adoption, lost, Claims::during_takeover(config, tls)?, &tls.dialer).await })
            .map(adopted)
    };

    steps().map_err(|error| {
        let state = if adopt::is_closed(&config.directories) { "is closed to etcd" } else { "was left as it is" };
        error.context(format!("cannot take over etcd's data directory {directory}, which {state}"))
    })
}

/// Warns of what will differ from the release that wrote the directory, with this configuration.
fn log_differences(config: &Config, adoption: &Adoption) {
    let Some(release) = Release::parse(&adoption.cluster_version) else { return };
    let holds = |condition| match condition {
        Condition::Always => true,
        Condition::Authentication => adoption.has_auth,
        Condition::V2WithAuthentication => adoption.has_auth && config.clients.http.v2 == Some(true),
        Condition::DefaultLog => config.is_log_format_implied,
    };
    for Difference { change, remedy, .. } in differences::since(release, holds) {
        tracing::warn!(change, advice = remedy, "Quorate differs from etcd {release}");
    }
}

/// Imports the data into a cluster of this member alone.
fn import_alone(config: &Config, mut adoption: Adoption) -> anyhow::Result<()> {
    let id = adoption.member().log.member_id;
    let known = adoption.member().members.iter().find(|member| member.id == id);
    let peer_urls = known.map_or(&config.cluster.initial_advertise_peer_urls, |known| &known.peer_urls).clone();
    let own = Member { id, name: config.cluster.name.clone(), peer_urls, ..Member::default() };

    takeover::import(&mut adoption, vec![own])?;
    adoption.commit()
}

/// Finishes an import. Every start logs where etcd's files are and how to go back, until they are deleted.
pub(super) fn finish(directories: &DataDirectories, adopted: Option<Adopted>) -> anyhow::Result<()> {
    let has_finished = adopt::finish(directories)?;

    // A return to etcd may have held the lock for which this process has waited.
    adopt::way_back::ensure_not_returning(directories)?;
    directories.ensure_usable()?;
    let Some(kept) = adopt::kept(directories) else { return Ok(()) };

    let advice = "to go back with all later writes, follow \"Return to etcd\" in docs/migration.md. To go back without them, stop all \
                  members, and run `quorate utl return-to-etcd` on each";
    let message = match adopted.map(|adopted| adopted.role) {
        _ if !has_finished => "the files from before the import are still kept",
        Some(Role::Follower) => "set the files of etcd aside, and gets the data from the leader",
        Some(Role::Source) | None => "imported the data directory of etcd",
    };
    tracing::warn!("kept-in" = kept.data.display().to_string(), advice, "{message}");
    Ok(())
}

/// Returns whether another voter may still run etcd after a takeover, and take itself for the leader. Such a voter has no client URLs.
pub(super) fn etcd_may_lead(config: &Config, reader: &StoreReader, own_id: u64) -> bool {
    let may_lead = |member: &Member| member.id != own_id && !member.is_learner && member.client_urls.is_empty();
    adopt::kept(&config.directories).is_some() && reader.cluster().members().iter().any(may_lead)
}
