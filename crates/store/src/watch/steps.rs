//! A counter of the watch hub's basic operations. Tests use it to check how the hub's cost grows with the load, without
//! measuring time. Outside tests it does nothing.

#[cfg(test)]
thread_local! {
    static STEPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts one operation of constant cost, such as comparing two watchers or visiting a tree node or a record.
#[inline]
pub(super) fn step() {
    #[cfg(test)]
    STEPS.set(STEPS.get() + 1);
}

/// Runs `work` and returns the number of steps that it took on this thread, together with its result.
#[cfg(test)]
pub(super) fn steps_of<T>(work: impl FnOnce() -> T) -> (u64, T) {
    let before = STEPS.get();
    let result = work();
    (STEPS.get() - before, result)
}
