//! Every recipe under every fault, on both servers, each as a test of its own: `semaphore::pause::etcd`.
//!
//! Each fault strikes one cluster that runs all recipes at once. The first test of a fault runs it, and the others look
//! up their recipe's result. `stage` has the faults, and `recipes` the guarantees.

#[path = "../common/mod.rs"]
mod common;
mod recipes;
mod stage;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use common::Kind;
use stage::{Fault, Story, play};

/// Makes the tests of each recipe, and the list of all.
macro_rules! recipes {
    ($($recipe:ident),* $(,)?) => {
        const STORIES: &[(&str, Story)] = &[$((stringify!($recipe), |scene| Box::pin(recipes::$recipe(scene)))),*];
        $(mod $recipe {
            under!($recipe, partition Partition, leader_kill LeaderKill, lease_expiry LeaseExpiry, pause Pause,
                compaction Compaction);
        })*
    };
}

macro_rules! under {
    ($recipe:ident, $($name:ident $fault:ident),*) => {
        $(mod $name {
            #[test]
            fn quorate() {
                crate::check(stringify!($recipe), crate::Fault::$fault, crate::Kind::Quorate);
            }
            #[test]
            fn etcd() {
                crate::check(stringify!($recipe), crate::Fault::$fault, crate::Kind::Etcd);
            }
        })*
    };
}

recipes!(
    barrier,
    double_barrier,
    election,
    ephemeral_key,
    health,
    leader_config,
    membership,
    mirror,
    mutex,
    observer,
    priority_queue,
    queue,
    registration,
    rw_lock,
    semaphore,
    transaction,
);

/// Fails as the recipe did under the fault.
fn check(recipe: &str, fault: Fault, kind: Kind) {
    /// What went wrong, by recipe; or why nothing could be played.
    type Outcome = Result<BTreeMap<&'static str, String>, String>;
    static OUTCOMES: [OnceLock<Outcome>; 10] = [const { OnceLock::new() }; 10];
    let outcome = OUTCOMES[fault as usize * 2 + kind as usize].get_or_init(|| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("a runtime");
        // As a task, so that a cluster that does not start fails every recipe once.
        runtime.block_on(async { tokio::spawn(play(fault, kind, STORIES)).await.map_err(|error| error.to_string()) })
    });
    match outcome {
        Ok(failures) => assert!(!failures.contains_key(recipe), "{}", failures[recipe]),
        Err(error) => panic!("the stage of {fault:?} broke: {error}"),
    }
}
