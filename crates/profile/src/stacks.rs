//! Call stacks, and a table of fixed size that counts by stack.

use indexmap::IndexMap;

/// Frames that are kept of a stack, from the innermost one.
const FRAMES_MAX: usize = 64;
/// Stacks in a table. A full table takes about 9 MiB.
pub(crate) const STACKS_MAX: usize = 16_384;

/// Addresses of code, innermost first, and the thread that ran it. Zeros fill both arrays.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Stack {
    pub(crate) frames: [u64; FRAMES_MAX],
    pub(crate) thread: [u8; 16],
}

impl Stack {
    /// Stands for all stacks that a table had no room for.
    pub(crate) const OTHERS: Self = Self { frames: [0; FRAMES_MAX], thread: [0; 16] };

    /// At least one address: pprof drops samples without any.
    pub(crate) fn addresses(&self) -> &[u64] {
        &self.frames[..self.frames.iter().position(|&address| address == 0).unwrap_or(FRAMES_MAX).max(1)]
    }

    pub(crate) fn thread_name(&self) -> String {
        String::from_utf8_lossy(&self.thread).trim_end_matches('\0').to_owned()
    }
}

/// A row for each stack. Only [`Table::new`] allocates.
pub(crate) struct Table<Row> {
    pub(crate) rows: IndexMap<Stack, Row>,
}

impl<Row: Default> Table<Row> {
    pub(crate) fn new() -> Self {
        let mut rows = IndexMap::with_capacity(STACKS_MAX);
        rows.insert(Stack::OTHERS, Row::default());
        Self { rows }
    }

    /// The number of the stack's row, which never changes.
    pub(crate) fn index_of(&mut self, stack: &Stack) -> usize {
        match self.rows.get_index_of(stack) {
            Some(index) => index,
            None if self.rows.len() == STACKS_MAX => 0,
            None => self.rows.insert_full(*stack, Row::default()).0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_counts_new_stacks_together_and_does_not_grow() {
        let mut table = Table::<usize>::new();
        let capacity = table.rows.capacity();
        for address in (1..STACKS_MAX as u64 + 10).chain([1]) {
            let index = table.index_of(&Stack { frames: [address; FRAMES_MAX], ..Stack::OTHERS });
            table.rows[index] += 1;
        }
        assert_eq!((table.rows[&Stack::OTHERS], table.rows[1], table.rows.capacity()), (10, 2, capacity));
    }
}
