//! The health of a cluster, asked once or at an interval.
//!
//! The check asks each member for a linearizable read and for its status. Each member gets its own connection, so that
//! the others cannot hide one that is down.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use etcd_client::{Client, ConnectOptions, GetOptions};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use crate::error::{Error, Result};
use crate::task::{Task, newest};

/// How long a member may take to answer, if nothing else is said.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The overall health of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthState {
    /// Every member serves, without alarms.
    Healthy,
    /// The cluster serves, but not every member does, or there is an alarm.
    Degraded,
    /// No member serves.
    Unhealthy,
}

/// What one member answered.
#[derive(Clone, Debug)]
pub struct EndpointHealth {
    /// Whether it served a linearizable read.
    pub is_serving: bool,
    /// How long that took.
    pub took: Duration,
    /// The member's id; 0 if it did not say.
    pub member: u64,
    /// The id of its cluster; 0 if it did not say.
    pub cluster: u64,
    /// The id of the member that it follows; 0 if none, or it did not say.
    pub leader: u64,
    /// Its term; 0 if it did not say.
    pub term: u64,
    /// Its server's version.
    pub version: String,
    /// The bytes of its database.
    pub database_bytes: u64,
    /// The member's problems: alarms, a missing leader, or the reason why the read failed.
    pub complaints: Vec<String>,
}

/// What a whole cluster answered.
#[derive(Clone, Debug)]
pub struct ClusterHealth {
    /// The overall verdict.
    pub state: HealthState,
    /// Each member, by its address.
    pub endpoints: BTreeMap<String, EndpointHealth>,
}

/// Checks the health of a cluster's members.
///
/// ```no_run
/// # use quorate_client::*;
/// # async fn example(namespace: Namespace, session: Session) -> Result<()> {
/// let monitor = HealthMonitor::new(&["http://127.0.0.1:2379".to_owned()], connect_options())?;
/// println!("{:?}", monitor.check().await.state);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct HealthMonitor {
    endpoints: Vec<String>,
    options: ConnectOptions,
    timeout: Duration,
}

impl HealthMonitor {
    /// Creates a monitor for the members at these addresses.
    ///
    /// # Errors
    /// `endpoints` is empty.
    pub fn new(endpoints: &[String], options: ConnectOptions) -> Result<Self> {
        if endpoints.is_empty() {
            return Err(Error::InvalidSetting("no address of a member"));
        }
        Ok(Self { endpoints: endpoints.to_vec(), options, timeout: TIMEOUT_DEFAULT })
    }

    /// Creates a monitor for all members of a cluster, using the first client URL of each.
    ///
    /// # Errors
    /// No member answers, or the store refuses the request.
    pub async fn of_cluster(client: &Client, options: ConnectOptions) -> Result<Self> {
        let listed = client.clone().member_list().await.map_err(|error| Error::Refused(std::sync::Arc::new(error)))?;
        let urls = listed.members().iter().filter_map(|member| member.client_urls().first().cloned());
        Self::new(&urls.collect::<Vec<_>>(), options)
    }

    /// Sets the timeout for a member's answer.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Checks all members once.
    pub async fn check(&self) -> ClusterHealth {
        let mut asked = JoinSet::new();
        for endpoint in &self.endpoints {
            let (endpoint, options, limit) = (endpoint.clone(), self.options.clone(), self.timeout);
            asked.spawn(async move {
                let health = ask(&endpoint, options, limit).await;
                (endpoint, health)
            });
        }
        let mut endpoints: BTreeMap<String, EndpointHealth> = asked.join_all().await.into_iter().collect();
        find_strangers(&mut endpoints);
        let serving = endpoints.values().filter(|endpoint| endpoint.is_serving).count();
        let state = if serving == 0 {
            HealthState::Unhealthy
        } else if serving < endpoints.len() || endpoints.values().any(|endpoint| !endpoint.complaints.is_empty()) {
            HealthState::Degraded
        } else {
            HealthState::Healthy
        };
        ClusterHealth { state, endpoints }
    }

    /// Checks at once and then at each interval, until the returned stream is dropped.
    #[must_use]
    pub fn every(&self, interval: Duration) -> HealthStream {
        let (sender, newest) = watch::channel(None);
        let monitor = self.clone();
        let task = Task::spawn(async move {
            let mut ticks = tokio::time::interval(interval.max(Duration::from_millis(1)));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                sender.send_replace(Some(monitor.check().await));
            }
        });
        HealthStream { newest, _task: task }
    }
}

/// The results of periodic checks. Dropping it stops the checks.
pub struct HealthStream {
    _task: Task,
    newest: watch::Receiver<Option<ClusterHealth>>,
}

impl HealthStream {
    /// The next answer; the newest, if the caller was slow.
    ///
    /// # Errors
    /// The runtime of the checks has shut down.
    pub async fn next(&mut self) -> Result<ClusterHealth> {
        newest(&mut self.newest).await
    }

    /// Waits for a result whose state differs from `state`.
    ///
    /// # Errors
    /// As [`HealthStream::next`].
    pub async fn changed_from(&mut self, state: HealthState) -> Result<ClusterHealth> {
        loop {
            let health = self.next().await?;
            if health.state != state {
                return Ok(health);
            }
        }
    }
}

/// Members of different clusters may each be well; who asks them together takes them for one. Most of them are right.
fn find_strangers(endpoints: &mut BTreeMap<String, EndpointHealth>) {
    let mut members = BTreeMap::<u64, usize>::new();
    for endpoint in endpoints.values().filter(|endpoint| endpoint.cluster != 0) {
        *members.entry(endpoint.cluster).or_default() += 1;
    }
    let Some((&usual, _)) = members.iter().max_by_key(|(_, count)| **count) else { return };
    for endpoint in endpoints.values_mut().filter(|endpoint| ![0, usual].contains(&endpoint.cluster)) {
        let other = endpoint.cluster;
        endpoint.complaints.push(format!("a member of another cluster, {other:x}; most are of {usual:x}"));
    }
}

async fn ask(endpoint: &str, options: ConnectOptions, limit: Duration) -> EndpointHealth {
    let started = Instant::now();
    let mut health = EndpointHealth {
        is_serving: false,
        took: Duration::ZERO,
        member: 0,
        cluster: 0,
        leader: 0,
        term: 0,
        version: String::new(),
        database_bytes: 0,
        complaints: Vec::new(),
    };
    let mut client = match timeout(limit, Client::connect([endpoint], Some(options))).await {
        Ok(Ok(client)) => client,
        Ok(Err(error)) => return EndpointHealth { complaints: vec![error.to_string()], ..health },
        Err(_) => return EndpointHealth { complaints: vec!["no connection in time".to_owned()], ..health },
    };
    let mut reader = client.kv_client();
    // Linearizable: a quorum has to answer. Whoever may not read has been answered by one as well.
    let read = timeout(limit, reader.get("health", Some(GetOptions::new().with_count_only())));
    let (read, status) = tokio::join!(read, timeout(limit, client.status()));
    health.took = started.elapsed();
    match read {
        Ok(Ok(_)) => health.is_serving = true,
        Ok(Err(error)) if error.to_string().contains("permission denied") => health.is_serving = true,
        Ok(Err(error)) => health.complaints.push(error.to_string()),
        Err(_) => health.complaints.push("no answer to a read in time".to_owned()),
    }
    match status {
        Ok(Ok(status)) => {
            health.member = status.header().map_or(0, etcd_client::ResponseHeader::member_id);
            health.cluster = status.header().map_or(0, etcd_client::ResponseHeader::cluster_id);
            (health.leader, health.term) = (status.leader(), status.raft_term());
            status.version().clone_into(&mut health.version);
            health.database_bytes = status.db_size().unsigned_abs();
            health.complaints.extend(status.errors().iter().cloned());
        }
        Ok(Err(error)) => health.complaints.push(format!("no status: {error}")),
        Err(_) => health.complaints.push("no status in time".to_owned()),
    }
    health
}
