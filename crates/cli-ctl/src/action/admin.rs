//! The client as a library: the calls of `quorate deploy`, `adopt` and `retire`, with typed results.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::survey::Survey;
use quorate_dns::look_up;
use quorate_go_compat::flags::Values;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::BackupRequest;

use super::{accounts, health, member, server_error, survey};
use crate::client::{Call, Client};
use crate::settings::{self, Environment, Settings};

/// A blocking client. Each method opens new connections to the client URLs that it gets.
pub struct AdminClient {
    settings: Arc<Settings>,
    flags: Values,
    /// For a client URL that cannot be dialed from here, the endpoint that leads to it.
    routes: BTreeMap<String, String>,
    runtime: tokio::runtime::Runtime,
}

impl AdminClient {
    /// Takes its credentials from `variables`, which have the names of etcdctl's environment variables.
    ///
    /// # Errors
    /// A certificate cannot be read, or a variable has an invalid value.
    pub fn new(variables: &BTreeMap<String, String>, routes: BTreeMap<String, String>) -> Result<Self, Failure> {
        let known: Vec<_> = settings::FLAGS.iter().collect();
        let mut flags = Values::read(&known, &[]).unwrap_or_default();
        flags.inherited = known;
        let environment = Environment {
            variable: &|name| variables.get(name).cloned(),
            prompt: &|_| Err(Failure::arguments("ETCDCTL_USER is set, but ETCDCTL_PASSWORD is not")),
            discover: &|discovery| discovery.endpoints(look_up),
        };
        let mut settings = Settings::read(&mut flags, &environment)?;
        (settings.is_quorate_ctl, settings.fails_fast) = (true, true);

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
        Ok(Self { settings: Arc::new(settings.quiet()), flags, routes, runtime })
    }

    /// Asks the members at these URLs, and all others that their member list names.
    pub fn survey(&self, urls: &[String]) -> Survey {
        self.runtime.block_on(survey::survey(&self.settings, urls, &self.routes))
    }

    /// Returns whether a member says that this client lacks the role root.
    pub fn is_denied(&self, urls: &[String]) -> bool {
        let ask = |endpoint: String| async move {
            let mut client = Client::of_endpoints(&self.settings, vec![endpoint]).await.ok()?;
            client.call_with_timeout(pb::AuthUserListRequest {}).await.err()
        };
        let errors = self.runtime.block_on(join_all(self.endpoints(urls).into_iter().map(ask)));
        errors.iter().flatten().any(server_error::implies_auth_is_enabled)
    }

    pub fn has_authentication(&self, urls: &[String]) -> Result<bool, Failure> {
        self.runtime.block_on(accounts::is_enabled(&self.settings_for(urls)))
    }

    /// Does the work of `auth apply`, and returns the names of the users.
    pub fn apply_users(&self, urls: &[String], file: &str) -> Result<Vec<String>, Failure> {
        self.runtime.block_on(accounts::apply_file(&self.settings_for(urls), file))
    }

    /// Returns the destination of the continuous backup, or `None` if no backup is running.
    pub fn backup_destination(&self, urls: &[String]) -> Result<Option<String>, Failure> {
        let series = self.call(urls, BackupRequest::default())?.state.and_then(|state| state.series);
        Ok(series.filter(|series| series.series_id != 0).map(|series| series.url))
    }

    /// After an error, the member may have been removed all the same.
    pub fn remove_member(&self, urls: &[String], id: u64) -> Result<(), Failure> {
        self.call(urls, pb::MemberRemoveRequest { id }).map(drop)
    }

    /// Does the work of `member allow`.
    pub fn allow_member(&self, urls: &[String], name: &str) -> Result<(), Failure> {
        self.runtime.block_on(async {
            let mut client = Client::new(&self.settings_for(urls)).await?;
            member::allow_names(&mut client, vec![name.to_owned()]).await.map(drop)
        })
    }

    /// Returns the warnings of `health`, as lines for the operator.
    pub fn warnings(&self, urls: &[String]) -> Vec<String> {
        self.runtime.block_on(health::warnings(&self.settings, &self.flags, &self.endpoints(urls)))
    }

    fn call<Request: Call>(&self, urls: &[String], request: Request) -> Result<Request::Reply, Failure> {
        self.runtime.block_on(async {
            let mut client = Client::new(&self.settings_for(urls)).await?;
            Ok(client.call_with_timeout(request).await?)
        })
    }

    fn endpoints(&self, urls: &[String]) -> Vec<String> {
        urls.iter().map(|url| self.routes.get(url).unwrap_or(url).clone()).collect()
    }

    fn settings_for(&self, urls: &[String]) -> Arc<Settings> {
        Arc::new(Settings { endpoints: self.endpoints(urls), ..self.settings.quiet() })
    }
}
