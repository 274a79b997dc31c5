//! Transparent huge pages. Where Linux uses them unasked, as on Debian, they add about 13 MB to an empty member.
//!
//! The allocator turns them off for this process and its children, before `main`.

#![allow(unsafe_code, reason = "the standard library has no prctl, and runs nothing before the allocator starts")]

use libc::{PR_GET_THP_DISABLE, PR_SET_THP_DISABLE, c_int, c_ulong};
use std::sync::atomic::{AtomicBool, Ordering};

static WERE_ON: AtomicBool = AtomicBool::new(false);

/// The loader calls the functions of this section before all constructors, and so before the allocator's.
#[used]
#[unsafe(link_section = ".preinit_array")]
static RECORD: extern "C" fn() = record;

extern "C" fn record() {
    WERE_ON.store(prctl(PR_GET_THP_DISABLE, 0) == 0, Ordering::Relaxed);
}

/// Returns to the setting that this process has inherited.
pub(crate) fn restore() {
    if WERE_ON.load(Ordering::Relaxed) {
        prctl(PR_SET_THP_DISABLE, 0);
    }
}

fn prctl(option: c_int, value: c_ulong) -> c_int {
    const UNUSED: c_ulong = 0;
    // SAFETY: both options take only numbers.
    unsafe { libc::prctl(option, value, UNUSED, UNUSED, UNUSED) }
}
