//! Name lookups of a statically linked program. glibc would load the modules that the machine's `nsswitch.conf` names, and those
//! belong to another version of it.

#![allow(unsafe_code, reason = "glibc has no other way to choose its sources")]

use libc::{c_char, c_int};

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
}

/// Has names looked up in `/etc/hosts` and DNS only, as in a static Go program. Both are built into glibc since 2.34.
pub(crate) fn use_built_in_sources() {
    // SAFETY: both are C strings that live for ever, and no other thread runs yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
