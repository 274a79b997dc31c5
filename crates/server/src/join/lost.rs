//! Tells the lost members of a recovered cluster where it runs.
//!
//! The settings of such a member may name no survivor, as those of a first member name only itself. Started without data, it would
//! bootstrap an empty cluster, because the recovered one does not list it and so does not connect to it.

use futures::future::join_all;
use http::Request;
use http_body_util::Full;
use quorate_go_compat::urls::parse as parse_url;
use quorate_member::MemberHandle;
use quorate_member::peer::URLS_HEADER;
use quorate_net::client::http1::connect_and_send;
use quorate_net::tls::TlsDialer;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A starting member listens for twice as long.
const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Calls at the peer URLs of the lost members until all have returned.
pub(crate) async fn call_lost_members(handle: MemberHandle, dialer: Arc<TlsDialer>) {
    loop {
        let (cluster, due) = (handle.reader().cluster(), Instant::now() + INTERVAL);
        let lost_urls = cluster.admissions().awaited_urls();
        let own = cluster.members().into_iter().find(|member| member.id == handle.identity().member_id);
        let Some(own) = own.filter(|_| !lost_urls.is_empty()) else { return };

        let call = async |url: &String| {
            let request = Request::get("/members").header(URLS_HEADER, own.peer_urls.join(",")).body(Full::default());
            connect_and_send(&parse_url(url).ok()?, request.ok()?, &dialer, TIMEOUT).await.ok()
        };
        join_all(lost_urls.iter().map(call)).await;
        sleep_until(due).await;
    }
}
