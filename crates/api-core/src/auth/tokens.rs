//! Issues tokens of the configured kind, and finds the user of a token.

use crate::auth::clock::ClockReading;
use crate::auth::identity::{Identity, RevisionPolicy};
use crate::auth::jwt::JwtTokens;
use crate::auth::jwt_key::IssueError;
use crate::auth::jwt_key::JwtKey;
use crate::auth::simple::{SimpleTokens, claimed_revision};
use crate::auth::token_cache::Session;
use bytes::Bytes;
use quorate_server_config::auth_token::TokenOptions;
use quorate_store::auth::AuthView;
use ring::digest;

/// Issues and checks tokens.
#[derive(Debug)]
pub enum Tokens {
    Simple(SimpleTokens),
    Jwt(Box<JwtTokens>),
    /// Tokens are disabled, so every token is invalid.
    None,
}

/// The reason why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenError {
    /// The token is forged or has expired, or its user has logged out or has another password.
    Invalid,
    /// The token claims an auth revision that this member has not applied yet. The caller should catch up and try again.
    FutureRevision,
}

impl Tokens {
    /// Loads the key files, if the kind of token has any.
    pub(crate) fn load(options: &TokenOptions) -> anyhow::Result<Self> {
        match options {
            TokenOptions::Simple { ttl } => Ok(Self::Simple(SimpleTokens::new(*ttl))),
            TokenOptions::Jwt(options) => Ok(Self::Jwt(Box::new(JwtTokens::new(JwtKey::load(options)?, options.ttl)))),
            TokenOptions::None => Ok(Self::None),
        }
    }

    /// Whether the auth state must hold a key before a token can be issued.
    pub fn needs_key(&self) -> bool {
        matches!(self, Self::Simple(_))
    }

    /// Issues a token for a user whose password was checked. `key` is the auth state's token key, which only simple tokens need.
    pub fn issue(&self, key: Option<&Bytes>, session: &Session, now: ClockReading) -> Result<String, IssueError> {
        match self {
            Self::Simple(tokens) => Ok(tokens.issue(key.ok_or(IssueError::Failed)?, session, now)),
            Self::Jwt(tokens) => tokens.issue(session, now),
            Self::None => Err(IssueError::NoTokens),
        }
    }

    /// Verifies a token, and returns the identity of its user.
    pub(crate) fn identify(&self, token: &[u8], view: &AuthView, now: ClockReading) -> Result<Identity, TokenError> {
        match self {
            Self::Simple(tokens) => {
                let checked = view.token_key().and_then(|key| tokens.check(key, token, now));
                let claimed = checked.as_ref().map(|session| session.revision).or_else(|| claimed_revision(token));
                if claimed.is_some_and(|revision| revision > view.revision()) {
                    return Err(TokenError::FutureRevision);
                }
                let session = checked.ok_or(TokenError::Invalid)?;
                let identity = Identity {
                    name: session.name,
                    auth_revision: session.revision,
                    revision_policy: RevisionPolicy::Follows,
                    login: session.login,
                };
                if identity.is_current(view) { Ok(identity) } else { Err(TokenError::Invalid) }
            }
            Self::Jwt(tokens) => {
                let session = tokens.check(token, now).ok_or(TokenError::Invalid)?;
                Ok(Identity {
                    name: session.name,
                    auth_revision: session.revision,
                    revision_policy: RevisionPolicy::Pinned,
                    login: None,
                })
            }
            Self::None => Err(TokenError::Invalid),
        }
    }
}

/// Returns a short hash of a token for the log. It identifies the token, but cannot be used in its place.
pub(crate) fn fingerprint(token: &[u8]) -> String {
    let hash = digest::digest(&digest::SHA256, token);
    quorate_go_compat::hex(&hash.as_ref()[..8])
}
