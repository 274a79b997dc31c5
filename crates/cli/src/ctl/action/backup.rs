//! `backup start|status|stop`: the cluster's continuous backup.
//!
//! Not here: restoring (`quorate backup`). The invariant: what is shown is what the members agree on.

use quorate_proto::quoratepb::backup_request::Action;
use quorate_proto::quoratepb::{BackupOrder, BackupRequest, BackupResponse, BackupRetention, BackupState};
use quorate_text::{Moment, duration_text};
use std::time::Duration;

use crate::ctl::entry::Invocation;
use crate::ctl::failure::Failure;
use crate::ctl::print::write_out;

/// `backup start`
pub(crate) async fn start(run: Invocation) -> Result<(), Failure> {
    let url = match run.words() {
        [] => String::new(),
        [url] => url.clone(),
        _ => return Err(Failure::arguments("backup start takes one URL")),
    };
    let seconds = |name| i64::try_from(run.values.duration(name).as_secs()).unwrap_or(i64::MAX);
    let is_given = ["keep", "keep-hourly", "keep-daily"].iter().any(|name| run.values.is_given(name));
    let retention = is_given.then(|| BackupRetention {
        all_s: seconds("keep"),
        hourly_s: seconds("keep-hourly"),
        daily_s: seconds("keep-daily"),
    });
    ask(run, BackupRequest { action: Action::Start as i32, url, retention }).await
}

/// `backup stop`
pub(crate) async fn stop(run: Invocation) -> Result<(), Failure> {
    ask(run, BackupRequest { action: Action::Stop as i32, ..BackupRequest::default() }).await
}

/// `backup status`
pub(crate) async fn status(run: Invocation) -> Result<(), Failure> {
    ask(run, BackupRequest::default()).await
}

async fn ask(mut run: Invocation, request: BackupRequest) -> Result<(), Failure> {
    if request.action() != Action::Start && !run.words().is_empty() {
        return Err(Failure::arguments("this command takes no arguments"));
    }
    let (mut client, _) = run.client().await?;
    let reply = client.ask(request).await?;
    write_out(told(&reply).as_bytes())?;
    match reply.state.and_then(|state| state.mark) {
        Some(mark) if !mark.problem.is_empty() => {
            let message = format!("cannot upload: {}; the members keep the log and try again", mark.problem);
            Err(Failure::failed(message))
        }
        _ => Ok(()),
    }
}

fn time(unix_s: i64) -> String {
    Moment::of_unix_s(unix_s).to_seconds()
}

fn told(reply: &BackupResponse) -> String {
    let BackupState { order, mark } = reply.state.clone().unwrap_or_default();
    let (order, mark) = (order.unwrap_or_default(), mark.unwrap_or_default());
    let BackupOrder { url, run, unix_s, encrypted, .. } = order;
    if url.is_empty() {
        return "There is no backup: `quorate ctl backup start URL` begins one.\n".to_owned();
    }
    let seal = if encrypted { ", encrypted" } else { "" };
    let state = if run == 0 { "stopped".to_owned() } else { format!("running since {}{seal}", time(unix_s)) };
    let mut text = format!("Backup to {url}: {state}\n");
    if mark.revision > 0 {
        text.push_str(&format!(
            "Uploaded: revision {} of {}, by member {:x}\n",
            mark.revision,
            time(mark.unix_s),
            mark.member
        ));
    }
    if run == 0 {
        return text;
    }
    if mark.base_index == 0 {
        text.push_str("Nothing can be restored yet: the first copy of the store is being uploaded.\n");
    }
    if reply.waiting_entries > 0 && mark.unix_s > 0 {
        let age = Duration::from_secs(u64::try_from(reply.unix_s - mark.unix_s).unwrap_or(0));
        let entries = quorate_text::counted(reply.waiting_entries, "change");
        text.push_str(&format!("Not uploaded yet: up to {entries} of the last {}\n", duration_text(age)));
    } else if mark.revision > 0 {
        text.push_str("Everything is uploaded.\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::BackupMark;

    #[test]
    fn the_state_is_told_in_words() {
        let order = BackupOrder { url: "/backup".to_owned(), run: 5, unix_s: 60, ..BackupOrder::default() };
        let mark = BackupMark { run: 5, member: 0xab, revision: 7, unix_s: 90, base_index: 3, ..BackupMark::default() };
        let reply = |order: &BackupOrder, mark: &BackupMark, waiting_entries| BackupResponse {
            state: Some(BackupState { order: Some(order.clone()), mark: Some(mark.clone()) }),
            waiting_entries,
            waiting_since_unix_s: 90,
            unix_s: 95,
        };
        let uploaded = "Uploaded: revision 7 of 1970-01-01T00:01:30Z, by member ab\n";
        let running = "Backup to /backup: running since 1970-01-01T00:01:00Z\n";
        assert_eq!(told(&reply(&order, &mark, 0)), format!("{running}{uploaded}Everything is uploaded.\n"));
        let waiting = told(&reply(&order, &mark, 1));
        assert_eq!(waiting, format!("{running}{uploaded}Not uploaded yet: up to 1 change of the last 5s\n"));
        let begun = told(&reply(&order, &BackupMark::default(), 4));
        assert_eq!(
            begun,
            format!("{running}Nothing can be restored yet: the first copy of the store is being uploaded.\n")
        );
        let stopped = BackupOrder { run: 0, ..order };
        assert_eq!(told(&reply(&stopped, &mark, 9)), format!("Backup to /backup: stopped\n{uploaded}"));
        assert!(told(&BackupResponse::default()).starts_with("There is no backup"));
    }
}
