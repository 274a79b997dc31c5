//! The administrator: keeps users and roles, compacts, begins and ends downgrades, and makes room when a store is full.
//!
//! The administrator has its own random generator, so it does not affect seeds that run without it. The module also
//! tracks each client's login. Invariant: after the faults, it only deletes and compacts to clear a NOSPACE alarm.

use super::{Event, Phase, World};
use crate::history::Request;
use crate::random::Random;
use crate::workload::key;
use bytes::Bytes;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, CompactionRequest, DeleteRangeRequest,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Caller, DowngradeSet};
use std::collections::{BTreeMap, VecDeque};

/// The administrator's client number.
pub(super) const ADMINISTRATOR: usize = usize::MAX - 1;
const ROOT: &str = "root";
/// Whom clients log in as, one after the other.
const USERS: [&str; 4] = ["u0", "u1", "u2", ROOT];
const ROLES: [&str; 3] = ["r0", "r1", "r2"];
/// How often the administrator checks for a full store after the faults have ended, us.
const POLL_US: u64 = 20_000;

/// The administrator's state.
pub(super) struct Administrator {
    random: Random,
    /// What it does first, in order.
    plan: VecDeque<Operation>,
    /// Who is logged in, by client.
    logins: BTreeMap<usize, Caller>,
    /// Whether it deleted last, and is to compact next.
    has_deleted: bool,
}

fn add_user(name: &str) -> Operation {
    let options = Some(UserAddOptions { no_password: true });
    Operation::AuthUserAdd(AuthUserAddRequest { name: name.to_owned(), options, ..AuthUserAddRequest::default() })
}

fn grant_role(user: &str, role: &str) -> Operation {
    Operation::AuthUserGrantRole(AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
}

fn grant_permission(random: &mut Random, keys: u64) -> Operation {
    let first = random.below(keys);
    let range_end = match random.below(4) {
        0 => Bytes::new(),
        1 => Bytes::from_static(&[0]),
        _ => key(first + random.range(1..keys + 1)),
    };
    let perm = Some(Permission { perm_type: random.below(3) as i32, key: key(first), range_end });
    let name = (*random.pick(&ROLES)).to_owned();
    Operation::AuthRoleGrantPermission(AuthRoleGrantPermissionRequest { name, perm })
}

impl Administrator {
    /// Creates the administrator for a seed whose clients use `keys` keys.
    pub(super) fn new(seed: u64, keys: u64) -> Self {
        let mut random = Random::new(seed ^ 0x6164_6d69_0000_0000);
        let role = |name: &&str| Operation::AuthRoleAdd(AuthRoleAddRequest { name: (*name).to_owned() });
        let mut plan = VecDeque::from([add_user(ROOT), grant_role(ROOT, ROOT)]);
        plan.extend(USERS[..3].iter().map(|user| add_user(user)));
        plan.extend(ROLES.iter().map(role));
        plan.extend((0..5).map(|_| grant_permission(&mut random, keys)));
        plan.extend(USERS[..3].iter().zip(ROLES).map(|(user, role)| grant_role(user, role)));
        plan.push_back(Operation::AuthEnable(AuthEnableRequest {}));
        // Some clusters go without users.
        if random.permille(250) {
            plan.clear();
        }
        Self { random, plan, logins: BTreeMap::new(), has_deleted: false }
    }

    /// What it does while faults strike, when the newest revision is about `revision`.
    fn next(&mut self, keys: u64, revision: i64) -> Operation {
        if let Some(planned) = self.plan.pop_front() {
            return planned;
        }
        let random = &mut self.random;
        let user = (*random.pick(&USERS)).to_owned();
        let role = (*random.pick(&ROLES)).to_owned();
        match random.below(24) {
            0 => add_user(&user),
            1 => Operation::AuthUserDelete(AuthUserDeleteRequest { name: user }),
            2 => {
                let request = AuthUserChangePasswordRequest { name: user, ..AuthUserChangePasswordRequest::default() };
                Operation::AuthUserChangePassword(request)
            }
            3..6 => grant_role(&user, if random.below(8) == 0 { ROOT } else { &role }),
            6 | 7 => Operation::AuthUserRevokeRole(AuthUserRevokeRoleRequest { name: user, role }),
            8 => Operation::AuthRoleAdd(AuthRoleAddRequest { name: role }),
            9 => Operation::AuthRoleDelete(AuthRoleDeleteRequest { role }),
            10..13 => grant_permission(random, keys),
            13 => {
                let (key, range_end) = (key(random.below(keys)), Bytes::new());
                Operation::AuthRoleRevokePermission(AuthRoleRevokePermissionRequest { role, key, range_end })
            }
            14 | 15 => Operation::AuthEnable(AuthEnableRequest {}),
            16 => Operation::AuthDisable(AuthDisableRequest {}),
            17 => Operation::DowngradeSet(DowngradeSet { target: (*random.pick(&["3.6.0", "3.5.0"])).to_owned() }),
            18 => Operation::DowngradeSet(DowngradeSet::default()),
            _ => Operation::Compact(CompactionRequest {
                revision: (revision - random.below(20) as i64).max(1),
                physical: random.coin(),
            }),
        }
    }

    /// Deletes everything, then compacts it away.
    fn free_space(&mut self, revision: i64) -> Operation {
        let everything = Bytes::from_static(&[0]);
        self.has_deleted = !self.has_deleted;
        match self.has_deleted {
            true => Operation::DeleteRange(DeleteRangeRequest {
                key: everything.clone(),
                range_end: everything,
                ..DeleteRangeRequest::default()
            }),
            false => Operation::Compact(CompactionRequest { revision, physical: true }),
        }
    }
}

impl World {
    /// Makes the administrator's next call.
    pub(super) fn administrator_turn(&mut self) {
        let revision = self.log.model().revision();
        let is_near_quota = self.is_near_quota();
        let is_chaos = self.phase == Phase::Chaos;
        let keys = self.scenario.keys;
        let administrator = &mut self.administrator;
        let operation = match is_chaos {
            true if is_near_quota && administrator.random.coin() => administrator.free_space(revision),
            true => administrator.next(keys, revision),
            false if is_near_quota => administrator.free_space(revision),
            false => {
                self.schedule_after(POLL_US, Event::AdministratorTurn);
                return;
            }
        };
        let member = administrator.random.below(self.machines.len() as u64) as usize;
        self.invoke(ADMINISTRATOR, member, Request::Command(operation));
    }

    /// Continues after the administrator's call has ended.
    pub(super) fn schedule_administrator(&mut self) {
        let after_us = match self.phase {
            Phase::Chaos => self.administrator.random.duration_us(self.scenario.think_us),
            _ => 1_000,
        };
        self.schedule_after(after_us, Event::AdministratorTurn);
    }

    /// Returns the user for a client's request, and logs the client in if necessary.
    pub(super) fn login(&mut self, client: usize, member: usize) -> Option<Caller> {
        let reader = &self.machines[member].process.as_ref().expect("the caller looked").reader;
        if !reader.access().auth_enabled() {
            return None;
        }
        let auth_revision = reader.access().auth_revision();
        let user = if client < self.clients.len() { USERS[client % USERS.len()] } else { ROOT };
        let login = || Caller { user: user.to_owned(), auth_revision, ..Caller::default() };
        Some(self.administrator.logins.entry(client).or_insert_with(login).clone())
    }

    /// Drops a client's login after an auth error, so that it logs in again before its next request.
    pub(super) fn logout(&mut self, client: usize) {
        self.administrator.logins.remove(&client);
    }
}
