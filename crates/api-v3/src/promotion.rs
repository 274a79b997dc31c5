//! Turns the peer port's request to promote a learner into a `MemberPromote` call.

use super::call::call;
use http::header::AUTHORIZATION;
use http_body_util::Full;
use quorate_api_core::{ApiState, ClientProtocol, Origin};
use quorate_member::peer::PromotionHandler;
use quorate_net::grpc::request::framed;
use quorate_net::memory::ConnectionHandle;
use quorate_proto::etcdserverpb::MemberPromoteRequest;
use quorate_proto::method::Method;
use std::sync::Arc;

/// Returns the peer port's handler for promotions. They pass the same checks as a client's.
pub fn promotion(api: Arc<ApiState>, connection: ConnectionHandle) -> PromotionHandler {
    let origin = Origin { protocol: ClientProtocol::Peer, connection, common_name: None };
    Arc::new(move |id, headers| {
        let (api, origin) = (api.clone(), origin.clone());
        Box::pin(async move {
            let token = headers.get(AUTHORIZATION).map(|token| (AUTHORIZATION, token.clone()));
            let body = Full::new(framed(&MemberPromoteRequest { id }));
            let (method, metadata) = (Method::MemberPromote, token.into_iter().collect());
            call(&api, origin, method, &metadata, body).await.map(drop)
        })
    })
}
