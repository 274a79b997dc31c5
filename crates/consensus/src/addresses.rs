//! The addresses of a peer, and the order in which to try them.
//!
//! Addresses come from two sources: the cluster's table of members, and the peer itself, which advertises its addresses
//! when it connects. The table alone is not enough. If a peer moved while this member was down, this member's table is
//! outdated, and only the advertised addresses let it reach that peer.
//!
//! Advertised addresses never displace the table's addresses, and they are dropped when the peer's entry in the table
//! changes.

/// Maximum number of addresses that are kept from the list that a peer advertises when it connects.
const ADVERTISED_MAX: usize = 8;

/// The addresses of one peer: those in the cluster's table of members, and those that the peer advertised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses<A> {
    table: Vec<A>,
    advertised: Vec<A>,
}

impl<A> Default for Addresses<A> {
    fn default() -> Self {
        Self { table: Vec::new(), advertised: Vec::new() }
    }
}

impl<A: Clone + PartialEq> Addresses<A> {
    /// Starts with the addresses from the table of members.
    pub fn new(table: Vec<A>) -> Self {
        Self { table, advertised: Vec::new() }
    }

    /// Sets the peer's addresses as listed in the cluster's table of members. If they differ from the previous ones,
    /// this also forgets the addresses that the peer itself advertised (see [`Self::set_advertised`]).
    pub fn set(&mut self, table: Vec<A>) {
        if table != self.table {
            *self = Self::new(table);
        }
    }

    /// Records the addresses that the peer advertised when it connected.
    pub fn set_advertised(&mut self, advertised: impl IntoIterator<Item = A>) {
        self.advertised =
            advertised.into_iter().take(ADVERTISED_MAX).filter(|address| !self.table.contains(address)).collect();
    }

    /// Returns all addresses in the order in which to try them. `failures` counts consecutive failed attempts, and each
    /// failure rotates the list by one.
    ///
    /// The rotation matters if an unrelated process listens at the first address. That process accepts every
    /// connection, so with a fixed order the other addresses would never be tried.
    pub fn in_order(&self, failures: usize) -> Vec<A> {
        let mut all: Vec<A> = self.table.iter().chain(&self.advertised).cloned().collect();
        if !all.is_empty() {
            let first = failures % all.len();
            all.rotate_left(first);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_addresses_count_until_the_table_changes() {
        let mut addresses = Addresses::new(vec!["a"]);
        addresses.set_advertised(["a", "b"]);
        assert_eq!(addresses.in_order(0), ["a", "b"]);
        assert_eq!(addresses.in_order(3), ["b", "a"]);
        addresses.set(vec!["a"]);
        assert_eq!(addresses.in_order(0), ["a", "b"], "nothing new");
        addresses.set(vec!["c"]);
        assert_eq!(addresses.in_order(0), ["c"]);
        assert!(Addresses::<&str>::default().in_order(7).is_empty());
    }
}
