//! Tests the recipes against real servers. The modules share one program, so that it is compiled and linked once.

#[macro_use]
#[path = "../common/mod.rs"]
mod common;

mod checks;
mod coordination;
mod ctl;
mod elections;
mod examples;
mod locks;
mod observation;
mod secured;
mod state;
