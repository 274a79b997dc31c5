//! Transparent huge pages. Where Linux uses them unasked, as on Debian, they add about 13 MB to an empty member.

#![allow(unsafe_code, reason = "the standard library has no prctl")]

use libc::{PR_GET_THP_DISABLE, PR_SET_THP_DISABLE, c_int, c_ulong};

/// Turns huge pages off for this process and its children. Returns whether they were on.
pub(crate) fn disable() -> bool {
    prctl(PR_GET_THP_DISABLE, 0) == 0 && prctl(PR_SET_THP_DISABLE, 1) == 0
}

/// Turns huge pages on again.
pub(crate) fn enable() {
    prctl(PR_SET_THP_DISABLE, 0);
}

fn prctl(option: c_int, value: c_ulong) -> c_int {
    const UNUSED: c_ulong = 0;
    // SAFETY: both options take only numbers.
    unsafe { libc::prctl(option, value, UNUSED, UNUSED, UNUSED) }
}
