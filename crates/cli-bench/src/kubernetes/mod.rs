//! `quorate bench kubernetes`: the calls that the API servers of a Kubernetes cluster make to their store.
//!
//! - [`crate::kubernetes_objects`]: the kinds of objects, their keys and values, and the order of the writes
//! - [`mod@fill`]: stores the objects before the clock starts
//! - [`calls`]: writes, reads, pages and compactions, each at a fixed rate
//! - [`mod@measure`]: one measured run, and its verdict
//!
//! Invariants: every key begins with the user's prefix and `kubernetes/`, so no prefix reaches the objects of a real
//! cluster; and the store is compacted only if the work names a period for that.

mod calls;
mod fill;
mod measure;

pub(super) use calls::Part;
pub(super) use fill::{StoredObjects, fill};
pub(super) use measure::measure;
