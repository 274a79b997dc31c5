//! The cluster's token as the right to join. It never travels: a request carries a keyed hash of its sender's id, name and URLs.

use bytes::Bytes;
use http::StatusCode;
use prost::Message;
use quorate_go_compat::urls::parse as parse_url;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::JoinRequest;
use ring::hmac::{self, HMAC_SHA256, Key};

/// The default of `--initial-cluster-token`, which many clusters share.
const DEFAULT: &str = "etcd-cluster";

/// `--initial-cluster-token`.
#[derive(Clone)]
pub(crate) struct Token {
    key: Key,
    is_default: bool,
}

impl Token {
    pub(crate) fn new(text: &str) -> Self {
        Self { key: Key::new(HMAC_SHA256, text.as_bytes()), is_default: text == DEFAULT }
    }

    pub(crate) fn is_default(&self) -> bool {
        self.is_default
    }

    /// Recognizes a cluster in its backup, also after its members have changed. The default has 0, as have backups of 0.2.0.
    pub(crate) fn hash(&self) -> u64 {
        let tag = hmac::sign(&self.key, b"backup");
        if self.is_default { 0 } else { u64::from_le_bytes(*tag.as_ref().first_chunk().expect("it has 32 bytes")) }
    }

    pub(super) fn prove(&self, member: &Member) -> Bytes {
        Bytes::copy_from_slice(hmac::sign(&self.key, &member.encode_to_vec()).as_ref())
    }

    /// Decodes a request, if its sender has this token or a trusted certificate. Returns the sender, too.
    pub(super) fn check(
        &self,
        body: Bytes,
        has_certificate: bool,
    ) -> Result<(Member, JoinRequest), (StatusCode, String)> {
        let malformed = || (StatusCode::BAD_REQUEST, "a request to join needs a name and peer URLs".to_owned());
        let request = JoinRequest::decode(body).map_err(|_| malformed())?;
        let Member { id, name, peer_ur_ls, .. } = request.member.clone().ok_or_else(malformed)?;
        let sender = Member { id, name, peer_ur_ls, ..Member::default() };

        if !has_certificate && hmac::verify(&self.key, &sender.encode_to_vec(), &request.proof).is_err() {
            let reason =
                "it refuses this member, which has neither its --initial-cluster-token nor a trusted peer certificate";
            return Err((StatusCode::FORBIDDEN, reason.to_owned()));
        }
        if sender.name.is_empty()
            || sender.peer_ur_ls.is_empty()
            || sender.peer_ur_ls.iter().any(|url| parse_url(url).is_err())
        {
            return Err(malformed());
        }
        Ok((sender, request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_good_for_one_token_and_one_member() {
        let member = |name: &str| Member {
            name: name.to_owned(),
            peer_ur_ls: vec!["http://a:1".to_owned()],
            ..Member::default()
        };
        let proof = Token::new("secret").prove(&member("a"));
        let passes = |token, name, has_certificate| {
            let request = JoinRequest { member: Some(member(name)), proof: proof.clone(), ..JoinRequest::default() };
            Token::new(token).check(request.encode_to_vec().into(), has_certificate).is_ok()
        };
        assert!(passes("secret", "a", false) && passes("other", "a", true));
        assert!(!passes("other", "a", false) && !passes("secret", "b", false) && !passes("secret", "", true));
    }
}
