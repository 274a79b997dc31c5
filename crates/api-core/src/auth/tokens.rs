//! Issues tokens of the configured kind, and finds the user of a token.

use crate::auth::clock::ClockReading;
use crate::auth::identity::{Identity, RevisionPolicy};
use crate::auth::jwt::JwtTokens;
use crate::auth::jwt_key::IssueError;
use crate::auth::jwt_key::JwtKey;
use crate::auth::sessions::Session;
use crate::auth::simple::{SimpleTokens, claimed_revision};
use bytes::Bytes;
use quorate_server_config::auth_token::TokenOptions;
use quorate_store::auth::AuthView;
use ring::digest;

/// Issues and checks tokens.
#[derive(Debug)]
pub enum Tokens {
    Simple(SimpleTokens),
    Jwt(Box<JwtTokens>),
    /// No token is ever good.
    None,
}

/// Why a token stands for nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unidentified {
    /// It is forged, over, or its user's password changed.
    Invalid,
    /// It says that it was issued at an auth revision that this member has not applied: to be asked again when it has.
    Ahead,
}

impl Tokens {
    /// Reads what keys there are to read.
    pub(crate) fn load(options: &TokenOptions) -> anyhow::Result<Self> {
        match options {
            TokenOptions::Simple { ttl } => Ok(Self::Simple(SimpleTokens::new(*ttl))),
            TokenOptions::Jwt(options) => Ok(Self::Jwt(Box::new(JwtTokens::new(JwtKey::load(options)?, options.ttl)))),
            TokenOptions::None => Ok(Self::None),
        }
    }

    /// Whether the auth state must hold a key before a token can be issued.
    pub fn need_key(&self) -> bool {
        matches!(self, Self::Simple(_))
    }

    /// A new token for a user whose password was checked. `key` is the auth state's, where one is needed.
    pub fn issue(&self, key: Option<&Bytes>, session: &Session, now: ClockReading) -> Result<String, IssueError> {
        match self {
            Self::Simple(tokens) => Ok(tokens.issue(key.ok_or(IssueError::Failed)?, session, now)),
            Self::Jwt(tokens) => tokens.issue(session, now),
            Self::None => Err(IssueError::NoTokens),
        }
    }

    /// Who a token stands for.
    pub(crate) fn identify(&self, token: &[u8], view: &AuthView, now: ClockReading) -> Result<Identity, Unidentified> {
        match self {
            Self::Simple(tokens) => {
                let checked = view.token_key().and_then(|key| tokens.check(key, token, now));
                let claimed = checked.as_ref().map(|session| session.revision).or_else(|| claimed_revision(token));
                if claimed.is_some_and(|revision| revision > view.revision()) {
                    return Err(Unidentified::Ahead);
                }
                let session = checked.ok_or(Unidentified::Invalid)?;
                let identity =
                    Identity { name: session.name, proven: session.revision, revision_policy: RevisionPolicy::Follows };
                if identity.is_current(view) { Ok(identity) } else { Err(Unidentified::Invalid) }
            }
            Self::Jwt(tokens) => {
                let session = tokens.check(token, now).ok_or(Unidentified::Invalid)?;
                Ok(Identity { name: session.name, proven: session.revision, revision_policy: RevisionPolicy::Pinned })
            }
            Self::None => Err(Unidentified::Invalid),
        }
    }
}

/// What may be logged of a token: enough to find it again, nothing to use it with.
pub(crate) fn fingerprint(token: &[u8]) -> String {
    let hash = digest::digest(&digest::SHA256, token);
    quorate_go_compat::hex(&hash.as_ref()[..8])
}
