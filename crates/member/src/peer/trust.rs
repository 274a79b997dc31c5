//! [`Trust::permit`] decides who may act as a member. It checks every request to the peer port, whether this member runs or
//! waits to join. docs/security.md states the rule for operators.
//!
//! TLS has already refused the certificates that the peer port does not trust. That is not enough where one certificate
//! authority (CA) signs for both ports, because every client then passes TLS. Members of such clusters may have different
//! tokens, or the default one, so the token alone cannot guard their connections. But each of them holds the certificate
//! for the host in its peer URL, and a client does not.
//!
//! A member that was down may not know that host, and only the leader can update its table. So it also believes the tables of the
//! members that it knows, and a caller with the secret token. A member that has moved to a new host proves itself with its key
//! (see `keyring`).

use super::dial::Attestations;
use super::keyring::{Key, is_signed};
use super::token::Token;
use quorate_go_compat::urls::parse as parse_url;
use quorate_net::client::connect::host_name;
use quorate_net::tls::{Credential, Stream, TlsAcceptor, TlsDialer};
use quorate_proto::etcdserverpb::Member;
use std::sync::Arc;

const NO_TOKEN: &str =
    "it refuses this member, which has neither its --initial-cluster-token nor a trusted peer certificate";
const NO_CERTIFICATE: &str = "a reverse connection needs a certificate";
const NOT_A_MEMBER: &str = "the certificate may be a client's: one CA signs for both ports, and the certificate is not that of \
                            a known member's host. If the caller is a member, add its peer URL to --initial-cluster of the member \
                            that refuses it";
const MAY_NOT_JOIN: &str = "it refuses this member, whose certificate may be a client's, because one CA signs for both \
                              ports. Give all members one secret --initial-cluster-token";

const UNTRUSTED_OWN: &str = "the CAs of the peer port do not trust --peer-client-cert-file, so this member's next connection to \
                             a peer may fail: replace that certificate before any member restarts";

/// Members read at most 4 KiB of a response's head.
const VOUCHED_BYTES_MAX: usize = 2_048;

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
    /// The certificates and hosts for which the other members vouch.
    pub attestations: Attestations,
}

/// The kind of certificate that a connection has shown.
#[derive(Clone)]
pub enum Caller {
    /// The listener asks for no certificate.
    Unchecked,
    /// A certificate that only members get: it has an allowed name, or a CA that the client port does not share.
    Member,
    /// A certificate of a CA that signs for clients, too.
    SharedCa(Arc<Credential>),
}

/// The right that a request needs.
#[derive(Clone, Copy)]
pub enum Claim<'a> {
    /// To read what the client port tells every client: the members and the versions.
    Public,
    /// To exchange messages and data, or to ask about them, as a running member.
    Member(Sender<'a>),
    /// The same, over a connection on which this member will send.
    Reverse(Sender<'a>),
    /// To bootstrap or join a cluster.
    Join { sender: &'a Member, proof: &'a [u8] },
    /// To be known as a member with data at these peer URLs. That keeps an empty member from bootstrapping a cluster.
    Existence(&'a [String]),
}

/// The id, URLs and proofs in the head of a running member's request.
#[derive(Clone, Copy)]
pub struct Sender<'a> {
    pub(super) id: u64,
    /// Its peer URLs, separated by commas.
    pub(super) urls: &'a str,
    pub(super) proof: &'a str,
    /// Its signature of its certificate.
    pub(super) signature: &'a str,
    /// The public key that this member remembers for the id. It is not part of the request.
    pub(super) key: Option<Key>,
}

/// A way in which the settings leave the peer port less protected than the client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    SharedCa,
    NoCertificates,
}

impl Exposure {
    /// Returns the danger and its remedy.
    fn text(self) -> &'static str {
        match self {
            Self::SharedCa => {
                "one CA signs for clients and members, so a client whose certificate names a member's host can act as a \
                 member: set --peer-cert-allowed-cn to the members' common names, or give the members a CA of their own \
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

        let may_be_client = !peer_tls.has_allowed_names()
            && (self.shares_ca() || self.client_tls.as_ref().is_some_and(is_good_for_clients));
        if may_be_client { Caller::SharedCa(Arc::new(credential)) } else { Caller::Member }
    }

    /// Decides a request, and returns the reason for a refusal. `members` is the member table, as far as this member knows it.
    pub fn permit(&self, caller: &Caller, claim: Claim<'_>, members: &[Member]) -> Result<(), &'static str> {
        let require = |is_met: bool, refusal| if is_met { Ok(()) } else { Err(refusal) };
        let listed = || members.iter().flat_map(|member| &member.peer_urls).chain(&self.given_urls);

        match (caller, claim) {
            (Caller::Member, _) | (_, Claim::Public) => Ok(()),

            // The operator leaves the peer port to the network, as etcd allows.
            (Caller::Unchecked, Claim::Member(_) | Claim::Existence(_)) => Ok(()),
            // If this member verifies its peers, it would see a certificate at the peer's URL before it sends anything. A
            // reverse connection must not bypass that check.
            (Caller::Unchecked, Claim::Reverse(_)) => require(!self.verifies_peers, NO_CERTIFICATE),
            (Caller::Unchecked, Claim::Join { sender, proof }) => {
                require(self.token.is_proven(sender, proof), NO_TOKEN)
            }

            (Caller::SharedCa(credential), Claim::Member(sender) | Claim::Reverse(sender)) => {
                let attestations = self.attestations.lock();
                let mut known = listed().chain(attestations.values().flat_map(|attestation| &attestation.urls));
                let named = attestations.get(&sender.id).and_then(|attestation| attestation.certificate.as_ref());
                let is_known = named == Some(&credential.digest()) || known.any(|url| serves(credential, url));

                let has_key = members.iter().any(|member| member.id == sender.id)
                    && sender.key.is_some_and(|key| is_signed(&key, sender.id, credential, sender.signature));
                let has_token = self.token.is_secret() && self.token.is_id_proven(sender.id, sender.proof);
                require(
                    is_known || has_key || has_token && sender.urls.split(',').any(|url| serves(credential, url)),
                    NOT_A_MEMBER,
                )
            }
            (Caller::SharedCa(credential), Claim::Join { sender, proof }) => {
                let is_own_listed_url = |url: &String| listed().any(|known| known == url) && serves(credential, url);
                let has_token = self.token.is_secret() && self.token.is_proven(sender, proof);
                require(has_token || sender.peer_urls.iter().all(is_own_listed_url), MAY_NOT_JOIN)
            }
            // An empty member has no member table to check against, and in case of doubt it must wait rather than bootstrap. It
            // then asks at these URLs, where TLS proves the host.
            (Caller::SharedCa(_), Claim::Existence(urls)) => {
                require(urls.iter().all(|url| parse_url(url).is_ok_and(|address| address.is_encrypted())), NOT_A_MEMBER)
            }
        }
    }

    /// Returns the dangers in this member's settings, each with its remedy. Open connections hide an outdated certificate.
    pub fn warnings(&self, dialer: &TlsDialer) -> Vec<String> {
        let checking = self.peer_tls.as_ref().filter(|tls| tls.asks_for_certificate());
        let is_untrusted = checking.zip(dialer.separate_certificate()).is_some_and(|(tls, own)| !tls.trusts(&own));
        let warnings = [self.exposure().map(Exposure::text), is_untrusted.then_some(UNTRUSTED_OWN)];
        warnings.into_iter().flatten().map(str::to_owned).collect()
    }

    /// Returns how the peer port is exposed, judged by the files that are in use now.
    pub fn exposure(&self) -> Option<Exposure> {
        if self.has_open_listener && self.client_tls.as_ref().is_some_and(|tls| tls.asks_for_certificate()) {
            return Some(Exposure::NoCertificates);
        }
        let has_allowed_names = self.peer_tls.as_ref().is_some_and(|tls| tls.has_allowed_names());
        (!has_allowed_names && self.shares_ca()).then_some(Exposure::SharedCa)
    }

    /// Returns the peer URLs for which this member vouches. Returns `None` without TLS, because peers would ignore the list,
    /// and if the list is too long.
    pub(super) fn vouched_urls(&self, members: &[Member]) -> Option<String> {
        let urls = members.iter().flat_map(|member| &member.peer_urls).map(String::as_str);
        let urls = urls.filter(|url| url.bytes().all(|byte| byte.is_ascii_graphic())).collect::<Vec<_>>().join(",");
        (self.peer_tls.is_some() && urls.len() <= VOUCHED_BYTES_MAX).then_some(urls)
    }

    fn shares_ca(&self) -> bool {
        self.peer_tls.as_ref().zip(self.client_tls.as_ref()).is_some_and(|(peer, client)| peer.shares_ca(client))
    }
}

/// Returns whether members would accept this certificate from the server at `url`.
fn serves(credential: &Credential, url: &str) -> bool {
    parse_url(url).is_ok_and(|address| credential.serves(host_name(&address)))
}

#[cfg(test)]
mod tests;
