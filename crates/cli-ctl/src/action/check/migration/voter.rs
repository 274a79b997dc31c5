//! Reads the data of one voter for the comparison. Each reply must come from that voter.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_cli_common::failure::CallError;
use quorate_net::client::call::{Leader, Retry};
use quorate_proto::Message;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::method::Method;

use super::survey::needs_login;
use crate::action::pages;
use crate::action::server_error::{is_invalid_text, is_role_not_found, is_user_not_found};
use crate::client::{Call, Client, metric};

/// The most keys of a page.
const PAGE_KEYS_MAX: i64 = 10_000;
/// The number of users or roles that are read together.
const READS_MAX: usize = 16;

pub(super) struct Voter {
    pub(super) id: u64,
    pub(super) client: Client,
}

/// A request that has failed at a voter.
pub(super) struct Failed {
    pub(super) id: u64,
    pub(super) error: CallError,
}

/// The hashes of a voter's leases, or of its users and roles.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) hashes: BTreeSet<u64>,
    /// Whether a name that is not UTF-8 has kept some from being read.
    pub(super) is_partial: bool,
}

impl Voter {
    /// Returns the revision after all writes that the cluster has committed before this call.
    pub(super) async fn revision(&self) -> Result<i64, Failed> {
        let reply =
            self.call(pb::RangeRequest { key: "health".into(), count_only: true, ..Default::default() }).await?;
        self.own(reply.header).map(|header| header.revision)
    }

    /// Fails unless the user has the role root at this voter.
    pub(super) async fn check_access(&self) -> Result<(), Failed> {
        self.items(UserList {}).await.map(drop)
    }

    pub(super) async fn hash_of_history(&self, revision: i64) -> Result<pb::HashKvResponse, Failed> {
        let reply = self.client.clone().call_without_deadline(pb::HashKvRequest { revision }).await;
        reply.map_err(|error| self.failed(error)).and_then(|reply| self.own(reply.header).map(|_| reply))
    }

    /// Reads and hashes all keys that exist at a revision.
    pub(super) async fn hash_of_keys(&self, revision: i64) -> Result<u64, Failed> {
        let (mut hash, mut key, mut limit) = (0, Bytes::from_static(b"\0"), pages::PAGE_KEYS_MIN);
        loop {
            let request = pb::RangeRequest {
                key,
                range_end: "\0".into(),
                revision,
                limit,
                serializable: true,
                ..Default::default()
            };
            let page = self.call(request).await?;
            self.own(page.header)?;
            hash = page.kvs.iter().fold(hash, |hash, pair| hash_of((hash, pair.encode_to_vec())));

            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(hash) };
            key = [&last.key[..], b"\0"].concat().into();
            limit = pages::next_limit(&page, PAGE_KEYS_MAX);
        }
    }

    pub(super) async fn leases(&self) -> Result<Facts, Failed> {
        // The list of leases is not linearizable by itself.
        self.revision().await?;
        let reply = self.call(pb::LeaseLeasesRequest {}).await?;
        self.own(reply.header)?;
        Ok(Facts { hashes: reply.leases.iter().map(|lease| hash_of(lease.id)).collect(), is_partial: false })
    }

    pub(super) async fn users_and_roles(&self) -> Result<Facts, Failed> {
        let is_enabled = needs_login(&mut self.client.clone()).await.map_err(|error| self.failed(error))?;
        let users = self.described(UserList {}, |name| UserGet { name }).await?;
        let roles = self.described(RoleList {}, |name| RoleGet { name }).await?;

        let hashes = users.hashes.into_iter().chain(roles.hashes).chain([hash_of(is_enabled)]).collect();
        Ok(Facts { hashes, is_partial: users.is_partial || roles.is_partial })
    }

    /// Returns the number of changes to users, passwords and roles, if the voter's metrics show it.
    pub(super) async fn auth_revision(&self) -> Result<Option<i64>, Failed> {
        self.revision().await?;
        let page = self.client.page(self.client.endpoint(), "/metrics", self.client.command_deadline()).await.ok();
        let value = page.and_then(|page| metric(&page, "etcd_debugging_auth_revision")?.parse::<f64>().ok());
        Ok(value.map(|value| value as i64))
    }

    /// Hashes each user with its roles, or each role with its permissions.
    async fn described<Get: Call<Reply = Items>>(
        &self,
        list: impl Call<Reply = Items>,
        get: fn(String) -> Get,
    ) -> Result<Facts, Failed> {
        let Some(names) = self.items(list).await? else { return Ok(Facts { is_partial: true, ..Facts::default() }) };
        let describe = async |name: Bytes| {
            let items = match String::from_utf8(name.to_vec()) {
                // The role root permits everything, and releases show that in different ways.
                Ok(text) if Get::METHOD == Method::RoleGet && text == "root" => Some(BTreeSet::new()),
                Ok(text) => match self.items(get(text)).await {
                    // A client has deleted it meanwhile.
                    Err(Failed { error, .. }) if is_user_not_found(&error) || is_role_not_found(&error) => {
                        Some(BTreeSet::new())
                    }
                    items => items?,
                },
                // The request goes through Raft, and etcd 3.7 cannot decode an entry with such a name.
                Err(_) => None,
            };
            Ok((hash_of((Get::METHOD as usize, name, &items)), items.is_none()))
        };

        let all: Vec<(u64, bool)> = stream::iter(names).map(describe).buffer_unordered(READS_MAX).try_collect().await?;
        Ok(Facts {
            hashes: all.iter().map(|(hash, _)| *hash).collect(),
            is_partial: all.iter().any(|(_, is_partial)| *is_partial),
        })
    }

    /// Returns the items of a reply, or `None` if etcd cannot encode them.
    async fn items(&self, request: impl Call<Reply = Items>) -> Result<Option<BTreeSet<Bytes>>, Failed> {
        match self.call(request).await {
            Ok(reply) => self.own(reply.header).map(|_| Some(reply.items.into_iter().collect())),
            Err(Failed { error, .. }) if is_invalid_text(&error) => Ok(None),
            Err(failed) => Err(failed),
        }
    }

    async fn call<Request: Call>(&self, request: Request) -> Result<Request::Reply, Failed> {
        self.client.clone().call_with_timeout(request).await.map_err(|error| self.failed(error))
    }

    fn own(&self, header: Option<pb::ResponseHeader>) -> Result<pb::ResponseHeader, Failed> {
        let foreign = || CallError { code: Code::Unknown, message: "another member answers at its address".to_owned() };
        header.filter(|header| header.member_id == self.id).ok_or_else(|| self.failed(foreign()))
    }

    fn failed(&self, error: CallError) -> Failed {
        Failed { id: self.id, error }
    }
}

fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// The reply to each request below. Its items are bytes, because etcd up to 3.6 accepts names that are not UTF-8.
#[derive(Clone, prost::Message)]
struct Items {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    items: Vec<Bytes>,
}

macro_rules! requests {
    ($($method:ident { $($field:ident)? }),*) => {$(
        #[derive(Clone, prost::Message)]
        struct $method {
            $(#[prost(string, tag = "1")] $field: String)?
        }

        impl Call for $method {
            type Reply = Items;
            const METHOD: Method = Method::$method;
            const RETRY: Retry = Retry::UntilDeadline;

            fn leader(&self) -> Leader {
                Leader::Needed
            }
        }
    )*};
}

requests!(UserList {}, UserGet { name }, RoleList {}, RoleGet { name });
