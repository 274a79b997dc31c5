//! `backup start|status|stop`: controls the continuous backup, which allows point-in-time recovery.
//!
//! The status comes from the replicated state, so all members give the same one. Restores are in `quorate backup`.

use quorate_backup::restore_plan::format_time;
use quorate_backup::{key, names, retention};
use quorate_go_compat::{counted, duration_text};
use quorate_proto::quoratepb::backup_request::Action;
use quorate_proto::quoratepb::{BackupMark, BackupRequest, BackupResponse, BackupSeries};
use quorate_store::meta::times::after;
use std::time::Duration;
use tokio::time::Instant;

use super::only_cluster::ensure_cluster;
use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;
use quorate_cli_common::retention::{RetentionFlags, describe};

/// The default timeout of `start` and `stop`. Both wait for the backup destination.
const SERIES_TIMEOUT: Duration = Duration::from_secs(90);

/// `backup start`
pub(crate) async fn start(invocation: Invocation) -> Result<(), Failure> {
    let url = match invocation.words() {
        [] => String::new(),
        [url] => url.clone(),
        _ => return Err(Failure::arguments("backup start takes one URL")),
    };
    let flags = RetentionFlags::read(&invocation.values).map_err(|error| Failure::arguments(error.to_string()))?;
    let unencrypted = invocation.values.is_set("unencrypted");
    let new_destination = invocation.values.is_set("new-destination");
    let request = BackupRequest { action: Action::Start as i32, url, retention: None, unencrypted, new_destination };
    send(invocation, request, Some(flags)).await
}

/// `backup stop`
pub(crate) async fn stop(invocation: Invocation) -> Result<(), Failure> {
    send(invocation, BackupRequest { action: Action::Stop as i32, ..BackupRequest::default() }, None).await
}

/// `backup status`
pub(crate) async fn status(invocation: Invocation) -> Result<(), Failure> {
    send(invocation, BackupRequest::default(), None).await
}

async fn send(
    mut invocation: Invocation,
    mut request: BackupRequest,
    flags: Option<RetentionFlags>,
) -> Result<(), Failure> {
    let action = request.action();
    if action != Action::Start && !invocation.words().is_empty() {
        return Err(Failure::arguments("this command takes no arguments"));
    }
    let (mut client, _) = invocation.client().await?;
    if action == Action::Start {
        ensure_cluster(&mut client, &invocation.values).await?;
    }

    // The status request comes first and has the usual short timeout, so an unreachable cluster is reported early.
    let mut reply = client.call_with_timeout(BackupRequest::default()).await?;
    if action != Action::Status {
        let current = reply.state.and_then(|state| state.series?.retention).unwrap_or(retention::DEFAULT);
        request.retention = flags.filter(|flags| !flags.is_empty()).map(|flags| flags.apply_to(current));
        let has_timeout = invocation.values.is_given("command-timeout");
        let deadline = if has_timeout { client.command_deadline() } else { Some(Instant::now() + SERIES_TIMEOUT) };
        reply = client.call(request, deadline).await?;
    }

    write_out(status_text(&reply, action).as_bytes())?;
    match reply.state.and_then(|state| state.mark) {
        Some(mark) if !mark.problem.is_empty() => Err(Failure::failed(mark.problem)),
        _ => Ok(()),
    }
}

fn status_text(reply: &BackupResponse, action: Action) -> String {
    let state = reply.state.clone().unwrap_or_default();
    let (series, mark) = (state.series.unwrap_or_default(), state.mark.unwrap_or_default());
    if series.url.is_empty() {
        return "There is no backup: `quorate ctl backup start URL` starts one.\n".to_owned();
    }

    let mut lines = configuration_lines(&series, &mark);
    if mark.revision > 0 {
        lines.push(format!(
            "Uploaded: revision {} of {}, by member {:x}",
            mark.revision,
            format_time(after(mark.unix_s)),
            mark.member
        ));
    }
    if series.series_id != 0 && action == Action::Status {
        lines.extend(progress_lines(reply, &mark));
    }
    lines.extend(reply.warnings.iter().map(|warning| format!("Warning: {warning}")));
    lines.iter().flat_map(|line| [line, "\n"]).collect()
}

/// Describes the configuration of the backup series.
fn configuration_lines(series: &BackupSeries, mark: &BackupMark) -> Vec<String> {
    if series.series_id == 0 {
        return vec![format!("Backup to {}: stopped", series.url)];
    }
    let encryption = match (series.encrypted, series.key_id) {
        (false, _) => "not encrypted".to_owned(),
        (true, 0) => "encrypted".to_owned(),
        (true, key_id) => format!("encrypted with {}", key::describe(key_id)),
    };
    let mut lines = vec![
        format!("Backup to {}: running since {}, {encryption}", series.url, format_time(series.unix_s)),
        format!("Order: {}", names::directory(series)),
        format!("Kept: {}", describe(series.retention.unwrap_or(retention::DEFAULT))),
    ];

    let others: Vec<String> =
        mark.key_ids.iter().filter(|&&id| id != series.key_id).map(|&id| key::describe(id)).collect();
    if !others.is_empty() {
        lines.push(format!("Older restore points also need: {}", others.join(", ")));
    }
    lines
}

/// Describes the available restore points, and the changes that are not uploaded yet.
fn progress_lines(reply: &BackupResponse, mark: &BackupMark) -> Vec<String> {
    if mark.has_foreign_writer {
        return Vec::new();
    }
    // An uploader of release 0.2.0 does not verify its uploads.
    if mark.base_index == 0 || mark.verified_base.is_none() && mark.checked_unix_s != 0 {
        return vec!["Nothing can be restored yet: a copy of the store is needed first.".to_owned()];
    }

    let read_back = mark.verified_base.filter(|_| mark.problem.is_empty()).map(|copy| {
        let (since, checked) = (format_time(after(copy.unix_s)), format_time(mark.checked_unix_s));
        format!("Can be restored: any moment since {since} (revision {}); checked at {checked}", copy.revision)
    });
    let waiting = if reply.waiting_entries > 0 {
        let age = Duration::from_secs(u64::try_from(reply.unix_s - reply.waiting_since_unix_s).unwrap_or(0).max(1));
        Some(format!(
            "Not uploaded yet: up to {} of the last {}",
            counted(reply.waiting_entries, "change"),
            duration_text(age)
        ))
    } else {
        mark.problem.is_empty().then(|| "Everything is uploaded.".to_owned())
    };
    read_back.into_iter().chain(waiting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{BackupCopy, BackupState};

    #[test]
    fn the_status_text_describes_the_backup() {
        let series = BackupSeries {
            url: "/backup".to_owned(),
            series_id: 5,
            unix_s: 60,
            encrypted: true,
            key_id: 2,
            ..BackupSeries::default()
        };
        let mark = BackupMark {
            member: 0xab,
            revision: 7,
            unix_s: 90,
            base_index: 3,
            checked_unix_s: 92,
            verified_base: Some(BackupCopy { index: 3, revision: 2, unix_s: 61 }),
            key_ids: vec![1, 2],
            ..BackupMark::default()
        };
        let status = |mark: BackupMark, waiting_entries| {
            let state = Some(BackupState { series: Some(series.clone()), mark: Some(mark), ..BackupState::default() });
            status_text(
                &BackupResponse { state, waiting_entries, waiting_since_unix_s: 90, unix_s: 95, warnings: Vec::new() },
                Action::Status,
            )
        };

        assert_eq!(
            status(mark.clone(), 0),
            "Backup to /backup: running since 1970-01-01T00:01:00Z, encrypted with key 0000000000000002
Order: 1970-01-01T00-01-00.000-0000000000000005
Kept: everything for 168h, each hour for 720h, each day for 8760h
Older restore points also need: key 0000000000000001
Uploaded: revision 7 of 1970-01-01T00:01:31Z, by member ab
Can be restored: any moment since 1970-01-01T00:01:02Z (revision 2); checked at 1970-01-01T00:01:32Z
Everything is uploaded.
"
        );
        assert!(status(mark.clone(), 1).ends_with("Not uploaded yet: up to 1 change of the last 5s\n"));
        for unsafe_mark in
            [BackupMark { verified_base: None, ..mark.clone() }, BackupMark { problem: "no".to_owned(), ..mark }]
        {
            let text = status(unsafe_mark, 0);
            assert!(!text.contains("Everything is uploaded") && !text.contains("Can be restored"), "{text}");
        }
        assert!(status_text(&BackupResponse::default(), Action::Status).starts_with("There is no backup"));
    }
}
