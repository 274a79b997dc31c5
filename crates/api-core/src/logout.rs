//! Ends the session of a request's token at all members.

use super::Request;
use crate::auth::{Credentials, Tokens, sealed_session};
use quorate_net::grpc::status::Status;
use quorate_proto::quoratepb::AuthLogout;
use quorate_proto::quoratepb::command::Operation;

const NO_TOKEN: &str = "The request has no token. A client certificate stays valid until it expires or is revoked.";
const JWT: &str =
    "A JSON Web Token cannot be revoked. It stays valid until it expires, or until its user's password changes.";

/// The result of a logout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logout {
    /// A quorum has confirmed that the token is invalid.
    Ended,
    /// The credentials stay valid. The text says why, for the user.
    Impossible(&'static str),
}

impl Request {
    /// Ends the session of this request's token. The token itself is the permission.
    ///
    /// # Errors
    /// No quorum has confirmed the logout, so the token may still be valid.
    pub async fn log_out(&self) -> Result<Logout, Status> {
        let Some(token) = self.credentials.as_deref().and_then(Credentials::token) else {
            return Ok(Logout::Impossible(NO_TOKEN));
        };
        if matches!(self.api.authenticator.tokens, Tokens::Jwt(_)) {
            return Ok(Logout::Impossible(JWT));
        }

        let handle = &self.api.handle;
        handle.read_barrier().await?;
        let view = handle.reader().access().auth();

        // The token's age does not matter: one that has expired here may live on at a member where it is in use.
        let Some(session) = view.token_key().and_then(|key| sealed_session(key, token)) else {
            return Ok(Logout::Ended);
        };
        let user = view.user(&session.name).filter(|user| user.identity_revision() <= session.revision);
        let Some(login) = session.login.filter(|login| user.is_some_and(|user| !user.logouts().contains(login.id)))
        else {
            return Ok(Logout::Ended);
        };

        let logout = AuthLogout { user: session.name.as_ref().to_owned(), session: login.id };
        handle.propose(None, Operation::AuthLogout(logout)).await?;
        tracing::info!("user-name" = &*session.name, "a user logged out");
        Ok(Logout::Ended)
    }
}
