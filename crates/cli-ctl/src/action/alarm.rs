//! `alarm`: list and disarm.
//!
//! `disarm` prints exactly the alarms that it cleared.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::Printable;

/// `alarm list`
pub(crate) async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("alarm list command accepts no arguments")?;
    let (mut client, printer) = invocation.client().await?;
    let reply = client.call_with_timeout(request(AlarmAction::Get, pb::AlarmMember::default())).await?;
    printer.print(Printable::AlarmList(&reply))
}

/// `alarm disarm`
pub(crate) async fn disarm(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("alarm disarm command accepts no arguments")?;
    let (mut client, printer) = invocation.client().await?;
    let deadline = client.command_deadline();
    let raised = client.call(request(AlarmAction::Get, pb::AlarmMember::default()), deadline).await?;
    // The response has no header, because it combines several replies.
    let mut cleared = pb::AlarmResponse::default();
    for alarm in raised.alarms {
        let reply = client.call(request(AlarmAction::Deactivate, alarm), deadline).await?;
        cleared.alarms.extend(reply.alarms);
    }
    printer.print(Printable::AlarmList(&cleared))
}

/// Builds a request that lists or changes an alarm. The default `alarm` stands for all alarms.
pub(crate) fn request(action: AlarmAction, alarm: pb::AlarmMember) -> pb::AlarmRequest {
    pb::AlarmRequest { action: action.into(), member_id: alarm.member_id, alarm: alarm.alarm }
}
