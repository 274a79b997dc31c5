//! Who may act as a member. [`Trust::permit`] decides this for every request to the peer port, of a running member and of one
//! that waits for its place. docs/security.md states the rule for operators.
//!
//! TLS has already refused the certificates that the peer port does not trust. That is not enough where one authority signs
//! for both ports, because every client then passes TLS. Members of such clusters may have different tokens, or the default one,
//! so the token cannot guard their connections. But each of them holds the certificate for the host in its peer URL, and a
//! client does not.

use super::dial::{NamedCertificates, host_name};
use super::token::Token;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::tls::{Credential, Stream, TlsAcceptor};
use quorate_proto::etcdserverpb::Member;
use std::sync::Arc;

const NO_TOKEN: &str =
    "it refuses this member, which has neither its --initial-cluster-token nor a trusted peer certificate";
const NO_CERTIFICATE: &str = "a reverse connection needs a certificate";
const NOT_A_MEMBER: &str = "the certificate may be a client's: one authority signs for both ports, and the certificate is not that of \
                            a host in the member list or in --initial-cluster";
const NOT_A_NEWCOMER: &str = "it refuses this member, whose certificate may be a client's, because one authority signs for both \
                              ports. Give all members one secret --initial-cluster-token, or use `quorate ctl member add`";

/// The settings by which a member judges the callers of its peer port.
pub struct Trust {
    pub token: Token,
    /// The TLS of the peer port, if it has any.
    pub peer_tls: Option<Arc<TlsAcceptor>>,
    /// The TLS of the client port, if it has any.
    pub client_tls: Option<Arc<TlsAcceptor>>,
    /// The peer URLs of `--initial-cluster`. They count beside the member table, which may be outdated.
    pub given_urls: Vec<String>,
    /// Whether this member checks the certificates of the peers that it connects to.
    pub verifies_peers: bool,
    /// Whether other machines can reach a listener of the peer port that asks for no certificate.
    pub has_open_listener: bool,
    /// What members have said about their own certificates.
    pub named: NamedCertificates,
}

/// What a connection has shown.
#[derive(Clone)]
pub enum Caller {
    /// The listener asks for no certificate.
    Unchecked,
    /// A certificate that only members get: it has an allowed name, or an authority that the client port does not share.
    Member,
    /// A certificate of an authority that signs for clients, too.
    Doubtful(Arc<Credential>),
}

/// What a request wants.
#[derive(Clone, Copy)]
pub enum Claim<'a> {
    /// To read what the client port tells every client: the members and the versions.
    Public,
    /// To exchange messages and data, or to ask about them, as the member of this id.
    Member(u64),
    /// The same, over a connection on which this member will send.
    Reverse(u64),
    /// To found or join a cluster.
    Place { sender: &'a Member, proof: &'a [u8] },
    /// To be known as a member with data at these peer URLs. That keeps an empty member from founding a cluster.
    Existence(&'a [String]),
}

/// A way in which the settings leave the peer port less protected than the client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    SharedAuthority,
    NoCertificates,
}

impl Exposure {
    /// Returns the danger and its remedy.
    pub fn text(self) -> &'static str {
        match self {
            Self::SharedAuthority => {
                "one authority signs for clients and members, so a client whose certificate names a member's host can act as a \
                 member: set --peer-cert-allowed-cn to the members' common names, or give the members an authority of their own \
                 (\"Who may act as a member\" in docs/security.md)"
            }
            Self::NoCertificates => {
                "clients need a certificate but members do not, so any program that reaches the peer port can act as a member: \
                 use https peer URLs with --peer-trusted-ca-file (\"Who may act as a member\" in docs/security.md)"
            }
        }
    }
}

impl Trust {
    /// Classifies a connection that the peer port has accepted.
    pub fn caller(&self, stream: &Stream) -> Caller {
        let (Some(credential), Some(peer_tls)) = (stream.credential(), &self.peer_tls) else {
            return Caller::Unchecked;
        };
        let is_good_for_clients = |client_tls: &Arc<TlsAcceptor>| client_tls.trusts(&credential);

        let is_doubtful = !peer_tls.has_allowed_names()
            && (self.shares_authority() || self.client_tls.as_ref().is_some_and(is_good_for_clients));
        if is_doubtful { Caller::Doubtful(Arc::new(credential)) } else { Caller::Member }
    }

    /// Decides a request, and returns the reason for a refusal. `members` is the member table, as far as this member knows it.
    pub fn permit(&self, caller: &Caller, claim: Claim<'_>, members: &[Member]) -> Result<(), &'static str> {
        let require = |is_met: bool, refusal| if is_met { Ok(()) } else { Err(refusal) };
        let listed = || members.iter().flat_map(|member| &member.peer_ur_ls).chain(&self.given_urls);

        match (caller, claim) {
            (Caller::Member, _) | (_, Claim::Public) => Ok(()),

            // The operator leaves the peer port to the network, as etcd allows.
            (Caller::Unchecked, Claim::Member(_) | Claim::Existence(_)) => Ok(()),
            // At the peer's URL this member would see a certificate before it sends anything.
            (Caller::Unchecked, Claim::Reverse(_)) => require(!self.verifies_peers, NO_CERTIFICATE),
            (Caller::Unchecked, Claim::Place { sender, proof }) => {
                require(self.token.is_proven(sender, proof), NO_TOKEN)
            }

            (Caller::Doubtful(credential), Claim::Member(id) | Claim::Reverse(id)) => {
                let is_named = self.named.lock().get(&id) == Some(&credential.digest());
                require(is_named || listed().any(|url| serves(credential, url)), NOT_A_MEMBER)
            }
            (Caller::Doubtful(credential), Claim::Place { sender, proof }) => {
                let is_own_place = |url: &String| listed().any(|known| known == url) && serves(credential, url);
                let has_token = self.token.is_secret() && self.token.is_proven(sender, proof);
                require(has_token || sender.peer_ur_ls.iter().all(is_own_place), NOT_A_NEWCOMER)
            }
            // An empty member has no table in which it could find the caller.
            (Caller::Doubtful(credential), Claim::Existence(urls)) => {
                require(urls.iter().any(|url| serves(credential, url)), NOT_A_MEMBER)
            }
        }
    }

    /// Returns what the operator should be told, judged by the files that are in use now.
    pub fn exposure(&self) -> Option<Exposure> {
        if self.has_open_listener && self.client_tls.as_ref().is_some_and(|tls| tls.asks_for_certificate()) {
            return Some(Exposure::NoCertificates);
        }
        let has_allowed_names = self.peer_tls.as_ref().is_some_and(|tls| tls.has_allowed_names());
        (!has_allowed_names && self.shares_authority()).then_some(Exposure::SharedAuthority)
    }

    fn shares_authority(&self) -> bool {
        self.peer_tls.as_ref().zip(self.client_tls.as_ref()).is_some_and(|(peer, client)| peer.shares_authority(client))
    }
}

/// Returns whether members would accept this certificate from the server at `url`.
fn serves(credential: &Credential, url: &str) -> bool {
    parse_url(url).is_ok_and(|address| credential.serves(host_name(&address)))
}

#[cfg(test)]
mod tests;
