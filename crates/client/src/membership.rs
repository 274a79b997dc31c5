//! Group membership: joins a group, and keeps a live map of its members.
//!
//! A [`Presence`] announces this member, and a [`Directory`] lists all of them. Both recover from partitions, expired
//! leases and restarts of the store. Meanwhile the map is marked as disconnected.

use std::collections::BTreeMap;

use crate::directory::{Directory, View};
use crate::ephemeral::{Presence, Standing};
use crate::error::{Error, Result};
use crate::namespace::{Namespace, check_part};
use crate::session::SessionOptions;

/// A member of a group. Dropping it leaves in the background.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let mut membership = namespace.join("workers", "host-7", "10.0.0.7:80", SessionOptions::default()).await?;
/// for (name, address) in membership.changed().await.by_name {
///     println!("{name} at {}", String::from_utf8_lossy(&address));
/// }
/// # Ok(())
/// # }
/// ```
pub struct Membership {
    name: String,
    presence: Presence,
    directory: Directory,
}

/// The members as of a moment.
#[derive(Clone, Debug)]
pub struct Members {
    /// Each member's value, by name.
    pub by_name: BTreeMap<String, Vec<u8>>,
    /// Whether the store answered last time it was asked. If not, others may have come and gone.
    pub is_connected: bool,
    /// The error that has stopped the updates, or `None` while they continue.
    pub failure: Option<Error>,
}

impl Members {
    fn of(view: &View) -> Self {
        Self {
            by_name: view.entries.iter().map(|(name, entry)| (name.clone(), entry.value.clone())).collect(),
            is_connected: view.is_connected,
            failure: view.failure.clone(),
        }
    }
}

impl Namespace {
    /// Joins the group at a path, and comes back after each loss. Returns when this member is seen and all others are
    /// known.
    ///
    /// # Errors
    /// A name is invalid, no member of the store answers, or the store refuses the request.
    pub async fn join(
        &self,
        group: &str,
        name: &str,
        value: impl Into<Vec<u8>>,
        options: SessionOptions,
    ) -> Result<Membership> {
        check_part(name)?;
        let presence = self.presence(&format!("{group}/{name}"), value, options)?;
        presence.present().await?;
        let directory = self.directory(group).await?;
        Ok(Membership { name: name.to_owned(), presence, directory })
    }
}

impl Membership {
    /// This member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The members at this moment, as far as is known here.
    #[must_use]
    pub fn members(&self) -> Members {
        Members::of(&self.directory.view())
    }

    /// Waits until the members have changed since the last call, and returns them.
    pub async fn changed(&mut self) -> Members {
        Members::of(&self.directory.changed().await)
    }

    /// Waits until the members satisfy `wanted`.
    ///
    /// # Errors
    /// An error has stopped the updates.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&Members) -> bool) -> Result<Members> {
        self.directory.wait_for(|view| wanted(&Members::of(view))).await.map(|view| Members::of(&view))
    }

    /// Whether others see this member, as far as is known here.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.presence.standing()
    }

    /// Changes this member's value, and waits until it is stored.
    ///
    /// # Errors
    /// The store refuses the request.
    pub async fn update(&self, value: impl Into<Vec<u8>>) -> Result<()> {
        self.presence.update(value).await.map(|_| ())
    }

    /// Leaves, and waits until others can see it.
    pub async fn leave(self) {
        self.presence.stop().await;
    }
}
