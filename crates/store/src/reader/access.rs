//! Read access to the users, roles and limits that decide what a client may do.

use crate::auth::{AuthAction, AuthError, AuthView};
use crate::meta::lease::Leases;
use crate::mvcc::state::Core;
use quorate_proto::quoratepb::{Caller, LimitStatus};
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// Reads the users, roles and limits that decide what a client may do. Each call sees the newest applied state.
#[derive(Clone, Copy)]
pub struct AccessReader<'a> {
    pub(super) core: &'a Core,
}

impl AccessReader<'_> {
    /// Returns the users, roles and permissions of the applied state.
    pub fn auth(&self) -> Arc<AuthView> {
        self.core.auth.read().clone()
    }

    /// Returns whether auth is enabled. Takes no lock.
    pub fn auth_enabled(&self) -> bool {
        self.core.auth_generation.load(Acquire) & 1 == 1
    }

    /// Returns a number that changes whenever users, roles or permissions change. Takes no lock.
    pub fn auth_generation(&self) -> u64 {
        self.core.auth_generation.load(Acquire)
    }

    /// Returns the auth revision. Takes no lock.
    pub fn auth_revision(&self) -> u64 {
        self.core.auth_generation.load(Acquire) >> 1
    }

    /// Checks that the applied state permits the caller to perform `action`. Takes no lock while auth is disabled.
    pub fn authorize(&self, caller: Option<&Caller>, action: AuthAction<'_>) -> Result<(), AuthError> {
        if !self.auth_enabled() {
            return Ok(());
        }
        if action.names_lease() {
            let state = self.core.state.read();
            return state.auth.authorize(caller, action, &state.leases);
        }
        self.auth().authorize(caller, action, &Leases::default())
    }

    /// Returns the limits that operators have set, oldest first.
    pub fn limits(&self) -> Vec<LimitStatus> {
        self.core.state.read().limits.statuses()
    }

    /// Returns a number that changes whenever the limits change, and is 0 while there are none. Takes no lock.
    pub fn limits_generation(&self) -> u64 {
        self.core.limits_generation.load(Acquire)
    }
}
