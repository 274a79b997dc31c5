//! Checks that a user gets no data once the loss of the permission was acknowledged.
//!
//! The model checks each command at its position in the log. A read has no position, so it must agree with some state
//! of users and roles that it could have seen. A linearizable read must see every change that was acknowledged before
//! it began.

use crate::check::log::CommittedLog;
use crate::history::{Call, Observed, Outcome, Request, Violation};
use quorate_store::error::Error;

const NAME: &str = "access";

/// Checks all reads of a run.
pub fn check(log: &CommittedLog, calls: &[Call]) -> Result<(), Violation> {
    let history = log.accounts();
    if history.is_empty() {
        return Ok(());
    }
    // For the time at which each command completed, the highest log position that any client knew of by then.
    let mut known: Vec<(u64, u64)> = calls
        .iter()
        .filter(|call| matches!(call.outcome, Outcome::Answered(_) | Outcome::Rejected(_)))
        .filter_map(|call| Some((call.completed_us, log.command(call.command_id?)?.position)))
        .collect();
    known.sort_unstable();
    let mut newest = 0;
    for (_, position) in &mut known {
        newest = newest.max(*position);
        *position = newest;
    }
    for (number, call) in calls.iter().enumerate() {
        let Request::Range(request) = &call.request else { continue };
        let reported = match &call.outcome {
            Outcome::Answered(Observed::Range { .. }) | Outcome::Rejected(Error::Compacted | Error::FutureRevision) => {
                Ok(())
            }
            Outcome::Rejected(Error::Auth(error)) => Err(*error),
            _ => continue,
        };
        let acknowledged = match known.partition_point(|(completed_us, _)| *completed_us < call.invoked_us) {
            0 => 0,
            _ if request.serializable => 0,
            count => known[count - 1].1,
        };
        let first = history.partition_point(|state| state.position <= acknowledged).saturating_sub(1);
        let mut seen = history[first..].iter().filter(|state| state.applied_us <= call.completed_us);
        if !seen.any(|state| state.accounts.authorize_range(call.caller.as_ref(), request) == reported) {
            return Err(Violation::new(
                NAME,
                format!(
                    "call {number} of {:?} at member {} ({:.6} s to {:.6} s), {request:?}: told {reported:?}, which users and \
                     roles never said that it can have seen",
                    call.caller,
                    call.member,
                    call.invoked_us as f64 / 1e6,
                    call.completed_us as f64 / 1e6,
                ),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::log::tests::{entry, entry_of};
    use quorate_proto::authpb::{Permission, UserAddOptions};
    use quorate_proto::etcdserverpb::{
        AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
        AuthUserRevokeRoleRequest, RangeRequest, RangeResponse,
    };
    use quorate_proto::quoratepb::Caller;
    use quorate_proto::quoratepb::command::Operation;
    use quorate_store::auth::AuthError;

    /// The user u may read a, until command 99 at 100 us takes that away.
    fn log() -> CommittedLog {
        let user = |name: &str| {
            let options = Some(UserAddOptions { no_password: true });
            Operation::AuthUserAdd(AuthUserAddRequest { name: name.to_owned(), options, ..Default::default() })
        };
        let hold = |user: &str, role: &str| {
            Operation::AuthUserGrantRole(AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
        };
        let perm = Some(Permission { perm_type: 0, key: "a".into(), range_end: "".into() });
        let operations = [
            user("root"),
            hold("root", "root"),
            user("u"),
            Operation::AuthRoleAdd(AuthRoleAddRequest { name: "r".to_owned() }),
            Operation::AuthRoleGrantPermission(AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm }),
            hold("u", "r"),
            Operation::AuthEnable(Default::default()),
        ];
        let mut log = CommittedLog::new();
        for (index, operation) in (1..).zip(operations) {
            log.observe_apply(1, &entry(index, 1, vec![(index, operation)]), index).unwrap();
        }
        let revoke = AuthUserRevokeRoleRequest { name: "u".to_owned(), role: "r".to_owned() };
        let caller = Caller { user: "root".to_owned(), auth_revision: 9, ..Caller::default() };
        log.observe_apply(1, &entry_of(8, 99, Operation::AuthUserRevokeRole(revoke), caller), 100).unwrap();
        log
    }

    fn read(invoked_us: u64, completed_us: u64, outcome: Outcome) -> Call {
        Call {
            client: 0,
            member: 1,
            request: Request::Range(RangeRequest { key: "a".into(), ..Default::default() }),
            caller: Some(Caller { user: "u".to_owned(), auth_revision: 20, ..Caller::default() }),
            invoked_us,
            completed_us,
            command_id: None,
            outcome,
        }
    }

    #[test]
    fn a_revoked_permission_allows_no_read() {
        let answered = || Outcome::Answered(Observed::Range { revision: 1, response: RangeResponse::default() });
        let denied = || Outcome::Rejected(Error::Auth(AuthError::PermissionDenied));
        let revocation = Call {
            command_id: Some(99),
            outcome: Outcome::Answered(Observed::Command { revision: 1, body: crate::model::Body::Done }),
            ..read(90, 110, Outcome::Unknown)
        };
        let verdict = |call: Call| check(&log(), &[revocation.clone(), call]);
        verdict(read(20, 30, answered())).unwrap();
        verdict(read(95, 120, answered())).unwrap();
        verdict(read(120, 130, denied())).unwrap();
        assert!(verdict(read(120, 130, answered())).is_err(), "after the acknowledgement");
        assert!(verdict(read(20, 30, denied())).is_err(), "before anybody took it away");
    }
}
