//! What each recipe promises, as a story with a fault in its middle: both sides set it up, the near side goes on while
//! the fault lasts, and afterwards it works for both and nobody has broken the promise.

use std::time::Duration;

use quorate_client::etcd_client::TxnOp;
use quorate_client::{
    Candidate, DoubleBarrier, Error, Guard, HealthMonitor, HealthState, HealthStream, Instance, Instances, Job,
    LeaderConfig, Leadership, Members, MirrorOptions, Namespace, Queue, Session, SessionOptions, Start, Status,
    connect_options,
};
use tokio::task::JoinHandle;

use crate::common::{LIMIT, session, short, soon, transfer};
use crate::stage::{Fault, Scene};

pub(crate) async fn mutex(scene: Scene) {
    hold(scene, Lock::Mutex, Lock::Mutex).await;
}

pub(crate) async fn rw_lock(scene: Scene) {
    tokio::join!(hold(scene.clone(), Lock::Read, Lock::Write), hold(scene, Lock::Write, Lock::Read));
}

pub(crate) async fn semaphore(scene: Scene) {
    hold(scene, Lock::Permit, Lock::Permit).await;
}

pub(crate) async fn leader_config(scene: Scene) {
    hold(scene, Lock::Configure, Lock::Configure).await;
}

/// What one holds while another waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lock {
    Mutex,
    Read,
    Write,
    /// One of two.
    Permit,
    /// The right to write a configuration.
    Configure,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Near,
    Far,
}

/// One that has asked for a lock.
struct Waiting {
    lease: i64,
    turn: JoinHandle<Result<Held, Error>>,
}

struct Held {
    right: Right,
    data: String,
}

enum Right {
    Guard(Box<Guard>),
    Leadership(Leadership, Box<LeaderConfig>),
}

impl Lock {
    async fn ask(self, scene: &Scene, side: Side, path: &str) -> Waiting {
        let path = path.to_owned();
        let (lease, turn) = if side == Side::Near {
            let session = session(&scene.near).await;
            (session.lease(), tokio::spawn(self.acquire(scene.near.clone(), path, session)))
        } else {
            let session = scene.far_session().await;
            (session.lease(), scene.begin_far(self.acquire(scene.far.clone(), path, session)))
        };
        scene.until_claims_are(lease, 1).await;
        Waiting { lease, turn }
    }

    async fn acquire(self, namespace: Namespace, path: String, session: Session) -> Result<Held, Error> {
        // What only the holder writes.
        let data = format!("{path}-data");
        let guard = match self {
            Self::Mutex => namespace.mutex(&path)?.lock(&session).await?,
            Self::Read => namespace.rw_lock(&path)?.read(&session).await?,
            Self::Write => namespace.rw_lock(&path)?.write(&session).await?,
            Self::Permit => namespace.semaphore(&path, 2).await?.acquire(&session).await?,
            Self::Configure => {
                let leadership = namespace.election(&path)?.campaign(&session, "").await?;
                let config = Box::new(namespace.leader_config(&path, &data)?);
                return Ok(Held { right: Right::Leadership(leadership, config), data });
            }
        };
        Ok(Held { right: Right::Guard(Box::new(guard)), data })
    }
}

impl Waiting {
    async fn turn(self) -> Held {
        soon("its turn", self.turn).await.unwrap().unwrap()
    }
}

impl Held {
    fn guard(&self) -> &Guard {
        match &self.right {
            Right::Guard(guard) => guard,
            Right::Leadership(leadership, _) => leadership,
        }
    }

    async fn write(&self, value: &str) -> Result<i64, Error> {
        match &self.right {
            Right::Guard(guard) => guard.put(&self.data, value).await,
            Right::Leadership(leadership, config) => config.publish(leadership, value).await,
        }
    }

    /// Releases it, and gives its token.
    async fn release(self) -> i64 {
        let token = self.guard().token();
        match self.right {
            Right::Guard(guard) => soon("the release", guard.release()).await.unwrap(),
            Right::Leadership(leadership, _) => soon("the release", leadership.resign()).await.unwrap(),
        }
        token
    }
}

fn is_lost<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::SessionLost { .. } | Error::NotHeld { .. }))
}

/// The far side holds one lock, for which the near side waits, and waits for another, which the near side holds.
async fn hold(scene: Scene, far: Lock, near: Lock) {
    let (by_far, by_near) = (&format!("{far:?}-by-far"), &format!("{far:?}-by-near"));
    let mut others = Vec::new();
    if near == Lock::Permit {
        for path in [by_far, by_near] {
            others.push(near.ask(&scene, Side::Near, path).await.turn().await);
        }
    }
    let far_holds = far.ask(&scene, Side::Far, by_far).await.turn().await;
    let near_holds = near.ask(&scene, Side::Near, by_near).await.turn().await;
    let near_waits = near.ask(&scene, Side::Near, by_far).await;
    let far_waits = far.ask(&scene, Side::Far, by_near).await;
    far_holds.write("far").await.unwrap();

    scene.struck().await;
    if scene.fault.ends_sessions() {
        if scene.fault == Fault::Partition {
            soon("the holder is told", far_holds.guard().lost()).await;
            assert!(!near_waits.turn.is_finished(), "another held it before");
        }
        let next = near_waits.turn().await;
        next.write("near").await.unwrap();
        scene.until_claims_are(far_waits.lease, 0).await;

        scene.over().await;
        // Only of a lease that was ended before its time the holder hears later than others.
        assert!(scene.fault == Fault::LeaseExpiry || !far_holds.guard().is_held());
        assert!(is_lost(&far_holds.write("late").await));
        assert!(is_lost(&soon("the waiting one is told", far_waits.turn).await.unwrap()));
        assert_eq!(scene.value(&next.data).await.as_deref(), Some("near"));
        let again = far.ask(&scene, Side::Far, by_far).await;
        assert!(!again.turn.is_finished());
        let token = next.release().await;
        let again = again.turn().await;
        assert!(again.guard().token() > token);
        again.write("far again").await.unwrap();
    } else {
        let token = near_holds.release().await;
        scene.over().await;
        let next = far_waits.turn().await;
        assert!(next.guard().token() > token);
        next.write("far").await.unwrap();
        assert!(far_holds.guard().is_held() && !near_waits.turn.is_finished());
        far_holds.write("far still").await.unwrap();
        let token = far_holds.release().await;
        let next = near_waits.turn().await;
        assert!(next.guard().token() > token);
        next.write("near").await.unwrap();
    }
}

async fn leads(candidate: &mut Candidate) -> i64 {
    loop {
        if let Status::Leader(leadership) = soon("a status", candidate.changed()).await.unwrap() {
            return leadership.token();
        }
    }
}

pub(crate) async fn election(scene: Scene) {
    let (near, far) = (scene.near.election("boss").unwrap(), scene.far.election("boss").unwrap());
    let options = scene.far_options();
    let mut first = scene.on_far(async move { far.run("far", options).unwrap() }).await;
    let token = leads(&mut first).await;
    let mut second = near.run("near", SessionOptions::ttl(LIMIT)).unwrap();
    scene.until_there_are(2, "boss/").await;
    let Status::Leader(leadership) = first.status() else { panic!("the first leads") };

    scene.struck().await;
    if scene.fault.ends_sessions() {
        if scene.fault == Fault::Partition {
            assert!(!soon("the loss", first.changed()).await.unwrap().is_leader());
            assert!(!second.status().is_leader(), "another led before");
        }
        let next = leads(&mut second).await;
        assert!(next > token);
        scene.over().await;
        assert!(is_lost(&leadership.put("data", "late").await));
        scene.until_there_are(2, "boss/").await;
        assert_eq!(near.leader().await.unwrap().unwrap().value, b"near");
        soon("the second ends", second.stop()).await;
        assert!(leads(&mut first).await > next);
    } else {
        scene.over().await;
        leadership.put("data", "1").await.unwrap();
        assert!(first.status().is_leader() && !second.status().is_leader());
        soon("the first ends", first.stop()).await;
        assert!(leads(&mut second).await > token);
    }
}

pub(crate) async fn ephemeral_key(scene: Scene) {
    let (far, owner, other) = (scene.far.clone(), scene.far_session().await, session(&scene.near).await);
    let key = scene.on_far(async move { far.ephemeral(&owner, "key", "far").await.unwrap() }).await;

    scene.struck().await;
    if scene.fault.ends_sessions() {
        scene.until_there_are(0, "key").await;
        let next = scene.near.ephemeral(&other, "key", "near").await.unwrap();
        scene.over().await;
        assert!(is_lost(&key.update("late").await));
        drop(key);
        next.update("near still").await.unwrap();
        next.delete().await.unwrap();
    } else {
        assert!(matches!(scene.near.ephemeral(&other, "key", "near").await, Err(Error::Conflict { .. })));
        scene.over().await;
        key.update("far still").await.unwrap();
        assert_eq!(scene.value("key").await.as_deref(), Some("far still"));
        key.delete().await.unwrap();
    }
    assert!(scene.stored().await.is_empty());
}

pub(crate) async fn registration(scene: Scene) {
    let (far, options) = (scene.far.clone(), scene.far_options());
    let (far_one, mut far_found) = scene
        .on_far(async move {
            let registered = far.register("web", "far", &Instance::at("far:1"), options).await.unwrap();
            (registered, far.discover("web").await.unwrap())
        })
        .await;
    let near_one =
        scene.near.register("web", "near", &Instance::at("near:1"), SessionOptions::ttl(LIMIT)).await.unwrap();
    let mut near_found = scene.near.discover("web").await.unwrap();
    let lease = scene.lease("web/far").await;
    let is_at = |name: &'static str, address: &'static str| {
        move |seen: &Instances| seen.is_connected && seen.by_name.get(name).is_some_and(|one| one.address == address)
    };

    scene.struck().await;
    if scene.fault.ends_sessions() {
        scene.until_lease_is_not(lease, "web/far").await;
    }
    near_one.update(&Instance::at("near:2")).await.unwrap();
    scene.over().await;
    soon("the far side sees the near", far_found.wait_for(is_at("near", "near:2"))).await.unwrap();
    soon("the near side sees the far", near_found.wait_for(is_at("far", "far:1"))).await.unwrap();
    assert_eq!(scene.lease("web/far").await == lease, !scene.fault.ends_sessions());
    soon("an update", far_one.update(&Instance::at("far:2"))).await.unwrap();
    soon("it is seen", near_found.wait_for(is_at("far", "far:2"))).await.unwrap();
    soon("the end", far_one.deregister()).await;
    soon("it is gone", near_found.wait_for(|seen| !seen.by_name.contains_key("far"))).await.unwrap();
}

pub(crate) async fn membership(scene: Scene) {
    let (far, options) = (scene.far.clone(), scene.far_options());
    let mut far_one = scene.on_far(async move { far.join("nodes", "far", "1", options).await.unwrap() }).await;
    let mut near_one = scene.near.join("nodes", "near", "1", SessionOptions::ttl(LIMIT)).await.unwrap();
    let lease = scene.lease("nodes/far").await;
    let are = |expected: &'static [(&str, &str)]| {
        move |members: &Members| {
            let seen = members.by_name.iter().map(|(name, value)| (name.as_str(), value.as_slice()));
            members.is_connected && seen.eq(expected.iter().map(|(name, value)| (*name, value.as_bytes())))
        }
    };

    scene.struck().await;
    if scene.fault.ends_sessions() {
        scene.until_lease_is_not(lease, "nodes/far").await;
    }
    near_one.update("2").await.unwrap();
    scene.over().await;
    for one in [&mut far_one, &mut near_one] {
        soon("both are there", one.wait_for(are(&[("far", "1"), ("near", "2")]))).await.unwrap();
    }
    assert_eq!(scene.lease("nodes/far").await == lease, !scene.fault.ends_sessions());
    soon("an update", far_one.update("2")).await.unwrap();
    soon("it is seen", near_one.wait_for(are(&[("far", "2"), ("near", "2")]))).await.unwrap();
    soon("the far one leaves", far_one.leave()).await;
    soon("one is left", near_one.wait_for(are(&[("near", "2")]))).await.unwrap();
}

pub(crate) async fn observer(scene: Scene) {
    for name in ["changed", "gone"] {
        scene.put(&format!("d/{name}"), "1").await;
    }
    let far = scene.far.clone();
    let mut observer = scene.on_far(async move { far.observe_under("d", Start::Now).await.unwrap() }).await;
    scene.put("d/seen", "1").await;
    let mut next = async || short(&soon("a change", observer.next()).await.unwrap().unwrap());
    assert_eq!(next().await, "d/seen=1");

    scene.struck().await;
    scene.put("d/changed", "2").await;
    scene.put("d/changed", "3").await;
    scene.delete("d/gone").await;
    scene.put("d/new", "1").await;
    scene.over().await;
    scene.put("d/late", "1").await;
    let expected = match scene.fault {
        Fault::Compaction => ["compacted", "-d/gone", "d/changed=3", "d/new=1", "d/late=1"],
        _ => ["d/changed=2", "d/changed=3", "-d/gone", "d/new=1", "d/late=1"],
    };
    for expected in expected {
        assert_eq!(next().await, expected);
    }
}

pub(crate) async fn mirror(scene: Scene) {
    for name in ["changed", "gone", "same"] {
        scene.put(&format!("data/{name}"), "1").await;
    }
    let far = scene.far.clone();
    let mirror = scene.on_far(async move { far.mirror("data", &far, "copy", MirrorOptions::Exact).unwrap() }).await;
    let newest = scene.put("data/seen", "1").await;
    soon("the first comparison", mirror.reached(newest)).await.unwrap();

    scene.struck().await;
    scene.put("data/changed", "2").await;
    scene.delete("data/gone").await;
    let newest = scene.put("data/new", "1").await;
    scene.over().await;
    soon("what it missed", mirror.reached(newest)).await.unwrap();
    let newest = scene.put("data/late", "1").await;
    soon("what comes now", mirror.reached(newest)).await.unwrap();
    let stored = scene.stored().await;
    let copied: Vec<_> =
        stored.iter().filter_map(|(path, kv)| Some((path.strip_prefix("copy/")?, kv.value_str().unwrap()))).collect();
    assert_eq!(copied, [("changed", "2"), ("late", "1"), ("new", "1"), ("same", "1"), ("seen", "1")]);
}

pub(crate) async fn health(scene: Scene) {
    async fn until(stream: &mut HealthStream, state: HealthState) {
        soon(&format!("{state:?}"), async { while stream.next().await.unwrap().state != state {} }).await;
    }
    let monitor = HealthMonitor::new(&scene.far_endpoints, connect_options()).unwrap();
    let mut stream = scene.on_far(async move { monitor.every(Duration::from_millis(300)) }).await;
    until(&mut stream, HealthState::Healthy).await;

    scene.struck().await;
    match scene.fault {
        Fault::Partition | Fault::Compaction => until(&mut stream, HealthState::Unhealthy).await,
        Fault::LeaderKill => until(&mut stream, HealthState::Degraded).await,
        Fault::LeaseExpiry | Fault::Pause => {}
    }
    scene.over().await;
    until(&mut stream, HealthState::Healthy).await;
}

pub(crate) async fn barrier(scene: Scene) {
    let (opened, closed) = (scene.near.barrier("opened").unwrap(), scene.near.barrier("closed").unwrap());
    opened.close().await.unwrap();
    closed.close().await.unwrap();
    let wait_far = |path| {
        let barrier = scene.far.barrier(path).unwrap();
        scene.begin_far(async move { barrier.wait().await })
    };
    let (for_opened, for_closed) = (wait_far("opened"), wait_far("closed"));

    scene.struck().await;
    opened.open().await.unwrap();
    soon("the near side goes on", opened.wait()).await.unwrap();
    scene.over().await;
    soon("the far side goes on", for_opened).await.unwrap().unwrap();
    assert!(!for_closed.is_finished());
    closed.open().await.unwrap();
    soon("the rest goes on", for_closed).await.unwrap().unwrap();
}

/// Both sides are in one round together; for the next one, at another barrier, the far side waits alone.
pub(crate) async fn double_barrier(scene: Scene) {
    let (inside, outside) = (scene.near.double_barrier("in", 2).unwrap(), scene.near.double_barrier("out", 2).unwrap());
    let enter_near = async |barrier: &DoubleBarrier| {
        let session = session(&scene.near).await;
        soon("the near one is in", barrier.enter(&session)).await.unwrap()
    };
    let enter_far = |path, session: Session| {
        let barrier = scene.far.double_barrier(path, 2).unwrap();
        scene.begin_far(async move { barrier.enter(&session).await })
    };
    let far_one = enter_far("in", scene.far_session().await);
    let near_one = enter_near(&inside).await;
    let far_one = soon("the far one is in", far_one).await.unwrap().unwrap();
    let far_waits = enter_far("out", scene.far_session().await);
    scene.until_there_are(1, "out/waiters/").await;

    scene.struck().await;
    let leaving = tokio::spawn(near_one.leave());
    if scene.fault.ends_sessions() {
        soon("the lost one holds nobody up", leaving).await.unwrap().unwrap();
        scene.until_there_are(0, "out/waiters/").await;
        let next = tokio::join!(enter_near(&outside), enter_near(&outside));
        scene.over().await;
        assert!(is_lost(&soon("the waiting one is told", far_waits).await.unwrap()));
        let left = soon("the lost one leaves", far_one.leave()).await;
        assert!(left.is_ok() || is_lost(&left));
        let left = soon("both leave", async { tokio::join!(next.0.leave(), next.1.leave()) }).await;
        left.0.and(left.1).unwrap();
    } else {
        let next = enter_near(&outside).await;
        scene.over().await;
        let far_next = soon("the waiting one is in", far_waits).await.unwrap().unwrap();
        assert!(!leaving.is_finished());
        soon("the far one leaves", far_one.leave()).await.unwrap();
        soon("the near one is out", leaving).await.unwrap().unwrap();
        let left = soon("both leave", async { tokio::join!(next.leave(), far_next.leave()) }).await;
        left.0.and(left.1).unwrap();
    }
    assert!(scene.stored().await.is_empty());
}

pub(crate) async fn queue(scene: Scene) {
    jobs(scene, [("a", 0), ("b", 0), ("c", 0)], ["a", "b", "c"]).await;
}

pub(crate) async fn priority_queue(scene: Scene) {
    jobs(scene, [("a", 7), ("b", 1), ("c", 1)], ["b", "c", "a"]).await;
}

/// The far side has the first of three jobs, and waits for one in another queue.
async fn jobs(scene: Scene, pushed: [(&str, u16); 3], order: [&str; 3]) {
    let (queue, later) = (scene.near.queue("jobs").unwrap(), scene.near.queue("later").unwrap());
    for (name, priority) in pushed {
        queue.push_with_priority(priority, name).await.unwrap();
    }
    let take_far = |path, session: Session| {
        let queue = scene.far.queue(path).unwrap();
        scene.begin_far(async move { queue.take(&session).await })
    };
    let far_job = soon("a job", take_far("jobs", scene.far_session().await)).await.unwrap().unwrap();
    assert_eq!(far_job.value(), order[0].as_bytes());
    let far_waits = take_far("later", scene.far_session().await);
    let near_session = session(&scene.near).await;
    let done = async |job: Job, by: &str| {
        let result = scene.near.key(&format!("results/{}", String::from_utf8_lossy(job.value()))).unwrap();
        soon("the result", job.done_with(vec![TxnOp::put(result, by, None)])).await
    };
    let near_does = async |queue: &Queue, expected: &str| {
        let job = soon("a job", queue.take(&near_session)).await.unwrap();
        assert_eq!(job.value(), expected.as_bytes());
        done(job, "near").await.unwrap();
    };

    scene.struck().await;
    if scene.fault.ends_sessions() {
        scene.until_there_are(0, "jobs/taken/").await;
        for name in order {
            near_does(&queue, name).await;
        }
        later.push("late").await.unwrap();
        near_does(&later, "late").await;
        scene.over().await;
        assert!(is_lost(&done(far_job, "far").await));
        assert!(is_lost(&soon("the waiting one is told", far_waits).await.unwrap()));
    } else {
        near_does(&queue, order[1]).await;
        later.push("late").await.unwrap();
        scene.over().await;
        done(far_job, "far").await.unwrap();
        done(soon("the late job", far_waits).await.unwrap().unwrap(), "far").await.unwrap();
        near_does(&queue, order[2]).await;
    }
    // Nothing is left but the results, each written once.
    let stored = scene.stored().await;
    assert_eq!(stored.keys().collect::<Vec<_>>(), ["results/a", "results/b", "results/c", "results/late"]);
    assert!(stored.values().all(|result| result.version() == 1), "a job was done twice");
}

/// Moves one from `a` to `b`, three times. Gives how many were acknowledged, and how many answers were lost.
async fn transfers(namespace: Namespace) -> (i64, i64) {
    let (mut acknowledged, mut unknown) = (0, 0);
    for _ in 0..3 {
        match transfer(&namespace, "a", "b").await {
            Ok(()) => acknowledged += 1,
            Err(Error::OutcomeUnknown(_)) => unknown += 1,
            Err(error) => panic!("{error}"),
        }
    }
    (acknowledged, unknown)
}

pub(crate) async fn transaction(scene: Scene) {
    let begin =
        |scene: &Scene| [tokio::spawn(transfers(scene.near.clone())), scene.begin_far(transfers(scene.far.clone()))];
    let (mut acknowledged, mut unknown) = (0, 0);
    let mut count = async |side: JoinHandle<(i64, i64)>| {
        let counted = soon("the transfers", side).await.unwrap();
        (acknowledged, unknown) = (acknowledged + counted.0, unknown + counted.1);
    };
    for side in begin(&scene) {
        count(side).await;
    }
    scene.struck().await;
    let [near, far] = begin(&scene);
    count(near).await;
    scene.over().await;
    count(far).await;
    for side in begin(&scene) {
        count(side).await;
    }
    let number = |value: Option<String>| value.unwrap().parse::<i64>().unwrap();
    let (from, to) = (number(scene.value("a").await), number(scene.value("b").await));
    assert_eq!(from + to, 0);
    assert!((acknowledged..=acknowledged + unknown).contains(&to), "{to} of {acknowledged} and perhaps {unknown}");
}
