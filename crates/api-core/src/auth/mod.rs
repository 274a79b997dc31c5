//! Authentication by password, token or certificate.
//!
//! This module hashes and checks passwords, issues and verifies both kinds of tokens, and reads the credentials of a call.
//! Users, roles and permissions (RBAC) belong to the store (`quorate_store::auth`). A password is in memory only while it
//! is hashed or checked. No password, token or key is logged or replicated, except for the key that seals simple tokens,
//! which is part of the auth state.

mod clock;
mod credentials;
mod ecdsa;
mod identity;
mod jwt;
mod jwt_key;
mod login;
mod login_cache;
mod password_queue;
mod passwords;
mod simple;
mod single_flight;
mod token_cache;
mod tokens;

pub use clock::ClockReading;
pub(crate) use credentials::Credentials;
pub use identity::{Identity, RevisionPolicy};
pub use jwt_key::IssueError;
pub use passwords::{PasswordError, Passwords};
pub use simple::KEY_BYTES as TOKEN_KEY_BYTES;
pub(crate) use simple::sealed_session;
pub use token_cache::Session;
pub(crate) use tokens::{TokenError, Tokens, fingerprint};

use anyhow::Context;
use quorate_server_config::auth_token::TokenOptions;

/// Authenticates the callers of this member.
#[derive(Debug)]
pub struct Authenticator {
    pub tokens: Tokens,
    pub passwords: Passwords,
}

impl Authenticator {
    /// Loads the token keys that the options name, and starts the threads that hash passwords.
    pub fn start(options: &TokenOptions, bcrypt_cost: u64) -> anyhow::Result<Self> {
        let tokens = Tokens::load(options)?;
        Ok(Self { tokens, passwords: Passwords::start(bcrypt_cost).context("cannot start the threads for passwords")? })
    }
}
