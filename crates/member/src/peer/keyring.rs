//! The keys by which members recognize each other at a new address.
//!
//! Each member has a signing key that never leaves its data directory. It names the public half in every response on its peer port,
//! and its peers remember that half when they have reached the member at its peer URL, as SSH remembers a host key. A member
//! signs the certificate with which it connects. So a peer can accept a certificate for a host that no member list names, and
//! the signature is useless with any other certificate.
//!
//! No key is part of the replicated data. A snapshot file or a continuous backup therefore opens nothing, and a removed member
//! has only its own key. A copy of the data directory has that member's key.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use quorate_net::tls::Credential;
use quorate_store::storage::disk::{Disk, read_exact_at};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// The file in the directory `member`. docs/formats.md describes it.
const FILE: &str = "peer-keys";
const UNFINISHED_FILE: &str = "peer-keys.new";
/// Maximum number of bytes that are read from the file. That is enough for a thousand members.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// The label of the line with this member's private key.
const OWN: &str = "own";

/// An Ed25519 key: a public key, or the seed of a private one.
pub(super) type Key = [u8; 32];

/// This member's signing key, and the public keys of its peers.
pub(crate) struct Keyring {
    disk: Arc<dyn Disk>,
    seed: Key,
    own: Ed25519KeyPair,
    known: Mutex<BTreeMap<u64, Key>>,
    /// Held while the file is written.
    saving: Mutex<()>,
}

impl Keyring {
    /// Reads the keys of earlier runs, without those of removed members. A missing or corrupt key is no error: this member makes
    /// a new one, and members learn each other's keys at every connection.
    pub(crate) fn open(disk: Arc<dyn Disk>, is_removed: impl Fn(u64) -> bool) -> Self {
        let bytes = disk.open(FILE).and_then(|file| read_exact_at(&*file, 0, file.len()?.min(FILE_BYTES_MAX) as usize));
        let bytes = bytes.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines = || text.lines().filter_map(|line| line.split_once(' '));

        let saved = lines().find(|(label, _)| *label == OWN).and_then(|(_, key)| decode(key));
        let seed = saved.unwrap_or_else(rand::random);
        let own = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
        let peers = lines().filter_map(|(id, key)| Some((u64::from_str_radix(id, 16).ok()?, decode(key)?)));
        let known = Mutex::new(peers.filter(|(id, _)| !is_removed(*id)).collect());

        let keyring = Self { disk, seed, own, known, saving: Mutex::default() };
        if saved.is_none() {
            keyring.save();
        }
        keyring
    }

    /// Returns this member's public key, as a header carries it.
    pub(super) fn public_key(&self) -> String {
        BASE64_STANDARD.encode(self.own.public_key())
    }

    /// Returns the signature by which this member, whose id is `id`, vouches for its certificate.
    pub(super) fn sign(&self, id: u64, certificate: &Credential) -> String {
        BASE64_STANDARD.encode(self.own.sign(statement(id, certificate).as_bytes()))
    }

    /// Returns the public key of a peer, if it is known.
    pub(super) fn key_of(&self, id: u64) -> Option<Key> {
        self.known.lock().get(&id).copied()
    }

    /// Remembers the key that a peer has named at its peer URL. Returns whether the key is new, so that [`Self::save`] is due.
    pub(super) fn learn(&self, id: u64, key: &str) -> bool {
        decode(key).is_some_and(|key| self.known.lock().insert(id, key) != Some(key))
    }

    /// Writes all keys to the disk, and waits for it. After a failure they stay in use until the process exits.
    pub(super) fn save(&self) {
        let _saving = self.saving.lock();
        let line = |label: &str, key: &Key| format!("{label} {}\n", BASE64_STANDARD.encode(key));
        let peers: String = self.known.lock().iter().map(|(id, key)| line(&format!("{id:x}"), key)).collect();

        if let Err(error) = self.write(&(line(OWN, &self.seed) + &peers)) {
            tracing::warn!(%error, "cannot save member/{FILE}; after a restart, a member at a new address may be refused");
        }
    }

    fn write(&self, text: &str) -> io::Result<()> {
        let file = self.disk.create(UNFINISHED_FILE)?;
        file.write_at(text.as_bytes(), 0)?;
        file.sync()?;
        self.disk.rename(UNFINISHED_FILE, FILE)?;
        self.disk.sync_dir("")
    }
}

/// Returns whether the member `id`, whose public key is `key`, has signed this certificate.
pub(super) fn is_signed(key: &Key, id: u64, certificate: &Credential, signature: &str) -> bool {
    let verify = |signature: Vec<u8>| {
        UnparsedPublicKey::new(&ED25519, key).verify(statement(id, certificate).as_bytes(), &signature).is_ok()
    };
    BASE64_STANDARD.decode(signature).is_ok_and(verify)
}

fn statement(id: u64, certificate: &Credential) -> String {
    format!("quorate member {id:x} connects with {}", certificate.digest())
}

fn decode(text: &str) -> Option<Key> {
    BASE64_STANDARD.decode(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_testing::MemoryDisk;

    #[test]
    fn keys_outlast_a_power_cut_except_for_those_of_removed_members() {
        let (disk, peer) = (MemoryDisk::default(), BASE64_STANDARD.encode([7; 32]));
        let before = Keyring::open(Arc::new(disk.clone()), |_| false);
        assert!(before.learn(2, &peer) && before.learn(3, &peer));
        assert!(!before.learn(2, &peer) && !before.learn(2, "no key"));
        before.save();
        disk.crash(1);

        let after = Keyring::open(Arc::new(disk), |id| id == 3);
        assert_eq!(after.public_key(), before.public_key());
        assert_eq!([after.key_of(2), after.key_of(3)], [Some([7; 32]), None]);
    }

    #[test]
    fn a_corrupt_file_gives_a_new_key_that_lasts() {
        let disk = Arc::new(MemoryDisk::default());
        let first = Keyring::open(disk.clone(), |_| false).public_key();
        disk.overwrite(FILE, b"own \xff\n2");

        let [second, third] = [(); 2].map(|()| Keyring::open(disk.clone(), |_| false).public_key());
        assert!(first != second && second == third);
    }
}
