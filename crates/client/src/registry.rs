//! Services: instances register, clients discover.
//!
//! An instance is stored under `SERVICE/INSTANCE`, as the JSON of Go's `naming/endpoints`. So Go's gRPC resolver and
//! this crate find each other's instances. A discovery can also choose an instance; the application connects to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::{Deserialize, Serialize};

use crate::directory::{Directory, View};
use crate::ephemeral::Presence;
use crate::error::{Error, Result};
use crate::namespace::{Namespace, check_part};
use crate::session::SessionOptions;
use crate::store::random_u64;

/// One instance of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// Where it is reached, as `host:port`.
    #[serde(rename = "Addr")]
    pub address: String,
    /// What else clients should know; `null` if nothing.
    #[serde(rename = "Metadata", default)]
    pub metadata: serde_json::Value,
}

impl Instance {
    /// An instance at an address.
    #[must_use]
    pub fn at(address: impl Into<String>) -> Self {
        Self { address: address.into(), metadata: serde_json::Value::Null }
    }

    /// Sets the instance's metadata.
    #[must_use]
    pub fn with_metadata(self, metadata: serde_json::Value) -> Self {
        Self { metadata, ..self }
    }

    /// The stored form: with `Op`, which Go's older readers expect.
    pub(crate) fn stored(&self) -> Vec<u8> {
        serde_json::json!({ "Op": 0, "Addr": self.address, "Metadata": self.metadata }).to_string().into_bytes()
    }
}

impl Namespace {
    /// Registers an instance for as long as the registration lives; it comes back after losses. An instance of the same
    /// name is replaced, as that of an earlier run. Returns when it can be discovered.
    ///
    /// # Errors
    /// A name is invalid, or the store refuses the request.
    pub async fn register(
        &self,
        service: &str,
        name: &str,
        instance: &Instance,
        options: SessionOptions,
    ) -> Result<Registration> {
        check_part(name)?;
        let mut presence = self.presence(&format!("{service}/{name}"), instance.stored(), options)?;
        presence.present().await?;
        presence.mark_seen();
        Ok(Registration { presence })
    }

    /// Discovers the instances of a service, all of them known when this returns.
    ///
    /// # Errors
    /// The name is invalid, no member answers, or the store refuses the request.
    pub async fn discover(&self, service: &str) -> Result<Discovery> {
        Ok(Discovery { directory: self.directory(service).await?, turn: Arc::new(AtomicUsize::new(0)) })
    }
}

/// An instance that is registered. Dropping it takes it out in the background.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let instance = Instance::at("10.0.0.7:80");
/// let registration = namespace.register("web", "host-7", &instance, SessionOptions::default()).await?;
/// registration.deregister().await;
/// # Ok(())
/// # }
/// ```
pub struct Registration {
    presence: Presence,
}

impl Registration {
    /// Changes what is registered, and waits until it can be discovered.
    ///
    /// # Errors
    /// The store refuses the request.
    pub async fn update(&self, instance: &Instance) -> Result<()> {
        self.presence.update(instance.stored()).await.map(|_| ())
    }

    /// Returns the presence, which has the instance's key and its state.
    #[must_use]
    pub fn presence(&self) -> &Presence {
        &self.presence
    }

    /// Returns the presence mutably, so that the caller can wait for its changes.
    pub fn presence_mut(&mut self) -> &mut Presence {
        &mut self.presence
    }

    /// Removes the instance, and waits until that is done.
    pub async fn deregister(self) {
        self.presence.stop().await;
    }
}

/// The instances of a service, live.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let mut web = namespace.discover("web").await?;
/// for (name, instance) in web.changed().await.by_name {
///     println!("{name} at {}", instance.address);
/// }
/// # Ok(())
/// # }
/// ```
pub struct Discovery {
    directory: Directory,
    turn: Arc<AtomicUsize>,
}

/// The instances of a service as of a moment.
#[derive(Clone, Debug)]
pub struct Instances {
    /// The instances by name.
    pub by_name: BTreeMap<String, Instance>,
    /// Names whose value is not of the registry's form.
    pub unreadable: Vec<String>,
    /// Whether the store answered the last request. If not, the instances are the last known ones.
    pub is_connected: bool,
    /// The error that has stopped the updates, or `None` while they continue.
    pub failure: Option<Error>,
}

impl Instances {
    fn of(view: View) -> Self {
        let (mut by_name, mut unreadable) = (BTreeMap::new(), Vec::new());
        for (name, entry) in view.entries.iter() {
            match serde_json::from_slice(&entry.value) {
                Ok(instance) => {
                    by_name.insert(name.clone(), instance);
                }
                Err(_) => unreadable.push(name.clone()),
            }
        }
        Self { by_name, unreadable, is_connected: view.is_connected, failure: view.failure }
    }
}

impl Discovery {
    /// The instances at this moment.
    #[must_use]
    pub fn instances(&self) -> Instances {
        Instances::of(self.directory.view())
    }

    /// Waits until the instances have changed since the last call, and returns them.
    pub async fn changed(&mut self) -> Instances {
        Instances::of(self.directory.changed().await)
    }

    /// Waits until the instances satisfy `wanted`.
    ///
    /// # Errors
    /// An error has stopped the updates.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&Instances) -> bool) -> Result<Instances> {
        self.directory.wait_for(|view| wanted(&Instances::of(view.clone()))).await.map(Instances::of)
    }

    /// Returns the next instance in round-robin order, if there is any.
    #[must_use]
    pub fn next_in_turn(&self) -> Option<Instance> {
        self.at(self.turn.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns a random instance, if there is any.
    #[must_use]
    pub fn any(&self) -> Option<Instance> {
        self.at(random_u64() as usize)
    }

    /// The instance at a place, counted round and round, if there is one.
    fn at(&self, place: usize) -> Option<Instance> {
        let instances = self.instances().by_name;
        let place = place.checked_rem(instances.len())?;
        instances.into_values().nth(place)
    }

    /// Maps a key to an instance, if there is any. All clients that see the same instances get the same one. When an
    /// instance goes, only its own keys move.
    #[must_use]
    pub fn for_key(&self, key: &[u8]) -> Option<Instance> {
        let instances = self.instances().by_name;
        instances.into_iter().max_by_key(|(name, _)| weight(name.as_bytes(), key)).map(|(_, instance)| instance)
    }
}

/// The weight of an instance for a key (rendezvous hashing), the same in every process: FNV-1a, mixed at its end.
fn weight(name: &[u8], key: &[u8]) -> u64 {
    let bytes = name.iter().chain(&[0]).chain(key);
    let mut hash = bytes
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3));
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^ (hash >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_stored_as_go_reads_it() {
        let instance = Instance::at("10.0.0.1:80").with_metadata(serde_json::json!({ "zone": "b" }));
        let stored: serde_json::Value = serde_json::from_slice(&instance.stored()).expect("JSON");
        assert_eq!(stored, serde_json::json!({ "Op": 0, "Addr": "10.0.0.1:80", "Metadata": { "zone": "b" } }));
        assert_eq!(serde_json::from_slice::<Instance>(&instance.stored()).expect("an instance"), instance);
        let of_go = br#"{"Op":0,"Addr":"a:1","Metadata":null}"#;
        assert_eq!(serde_json::from_slice::<Instance>(of_go).expect("an instance"), Instance::at("a:1"));
    }

    #[test]
    fn keys_spread_and_stay_when_others_go() {
        let names: Vec<String> = (0..5).map(|number| format!("instance-{number}")).collect();
        let owner = |names: &[String], key: u32| {
            names.iter().max_by_key(|name| weight(name.as_bytes(), &key.to_be_bytes())).expect("one").clone()
        };
        let mut counts = BTreeMap::new();
        for key in 0..10_000 {
            let with_all = owner(&names, key);
            if with_all != names[4] {
                assert_eq!(owner(&names[..4], key), with_all);
            }
            *counts.entry(with_all).or_insert(0u32) += 1;
        }
        assert!(counts.len() == 5 && counts.values().all(|count| (1600..2400).contains(count)), "{counts:?}");
    }
}
