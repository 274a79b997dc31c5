//! The children of a directory by name. Listings use the same byte order.

use super::node::Node;
use super::shared_path::SharedPath;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The most children in a list. Even for one child, a map takes the memory of eleven, which is far more than the quota counts.
const FEW_MAX: usize = 8;

/// Invariant: up to [`FEW_MAX`] children are all in `few`, which is sorted and has no spare room. More are all in `many`.
#[derive(Debug, Default)]
pub(super) struct Children {
    few: Vec<(Box<[u8]>, Node)>,
    many: BTreeMap<Box<[u8]>, Node>,
    /// The directory's own path, once a long path below it has had a deadline.
    pub(super) path: OnceLock<Arc<SharedPath>>,
}

impl Children {
    pub(super) fn is_empty(&self) -> bool {
        self.few.is_empty() && self.many.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &Node)> {
        self.few.iter().map(|(name, node)| (name, node)).chain(&self.many).map(|(name, node)| (&name[..], node))
    }

    fn position(&self, name: &[u8]) -> Result<usize, usize> {
        self.few.binary_search_by(|(own, _)| own[..].cmp(name))
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Node> {
        self.position(name).map_or_else(|_| self.many.get(name), |at| Some(&self.few[at].1))
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Node> {
        self.position(name).map_or_else(|_| self.many.get_mut(name), |at| Some(&mut self.few[at].1))
    }

    pub(super) fn get_or_insert_with(&mut self, name: &[u8], make: impl FnOnce() -> Node) -> &mut Node {
        match self.position(name) {
            Ok(at) => &mut self.few[at].1,
            Err(at) if self.many.is_empty() && self.few.len() < FEW_MAX => {
                self.few.reserve_exact(1);
                self.few.insert(at, (name.into(), make()));
                &mut self.few[at].1
            }
            Err(_) => {
                self.many.extend(std::mem::take(&mut self.few));
                self.many.entry(name.into()).or_insert_with(make)
            }
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Node> {
        let node = self.position(name).map_or_else(|_| self.many.remove(name), |at| Some(self.few.remove(at).1))?;
        if self.many.len() == FEW_MAX {
            self.few.extend(std::mem::take(&mut self.many));
        }
        self.few.shrink_to_fit();
        Some(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_stay_sorted_and_few_take_no_spare_room() {
        let (mut children, mut model) = (Children::default(), BTreeMap::new());
        // The names come in a mixed order. Each is added twice and removed twice, and then all begins again.
        for step in 0..160_u64 {
            let name = [u8::try_from(step * 7 % 20).unwrap()];
            if step % 80 < 40 {
                let node = children.get_or_insert_with(&name, || Node::directory(step));
                assert_eq!(node.created_index, *model.entry(name).or_insert(step));
            } else {
                assert_eq!(children.remove(&name).map(|node| node.created_index), model.remove(&name));
            }

            let listed = children.iter().map(|(name, node)| ([name[0]], node.created_index));
            assert_eq!(Vec::from_iter(listed), Vec::from_iter(model.clone()));
            for name in (0..20).map(|byte| [byte]) {
                assert_eq!(children.get(&name).map(|node| &node.created_index), model.get(&name));
                assert_eq!(children.get_mut(&name).map(|node| &node.created_index), model.get(&name));
            }
            assert_eq!(children.is_empty(), model.is_empty());
            assert_eq!(children.few.capacity(), if model.len() <= FEW_MAX { model.len() } else { 0 });
        }
    }
}
