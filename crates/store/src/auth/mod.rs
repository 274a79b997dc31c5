//! Role-based access control (RBAC): the replicated users, roles and permissions, and the authorization of requests against them.
//!
//! [`AuthView::authorize`] decides which user may perform which action, and denies every action that it does not know.
//! Authentication is not part of this module: the server checks tokens, passwords and certificates, and passes in the
//! name of the user.

mod action;
mod authorize;
mod change;
mod logouts;
mod role;
mod size;
mod user;
mod view;

#[cfg(test)]
mod authorize_tests;
#[cfg(test)]
mod view_tests;

pub use crate::error::auth::AuthError;
pub use action::AuthAction;
pub use authorize::cluster_caller;
pub(crate) use change::Changed;
pub use logouts::Logouts;
pub use role::Role;
pub use user::User;
pub use view::AuthView;

/// Name of the administrator user, and of the role that permits everything.
pub const ROOT: &str = "root";
