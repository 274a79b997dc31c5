//! Takes the place of `machine.rs` where stacks cannot be walked: the program builds, and profiles are refused.

use crate::stacks::Stack;
use crate::symbols::Image;
use std::io;
use std::time::Duration;

pub(crate) struct Registers;

pub(crate) enum Walker {}

impl Walker {
    pub(crate) fn new() -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "profiles need Linux on x86-64 or ARM64"))
    }

    pub(crate) fn walk(&mut self, _: Registers) -> Stack {
        match *self {}
    }
}

impl Registers {
    pub(crate) fn here() -> Self {
        Self
    }
}

pub(crate) fn images() -> Vec<Image> {
    Vec::new()
}

pub(crate) fn interrupt_every(_: Duration, _: fn(Registers)) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn cpu_time() -> Duration {
    Duration::ZERO
}
