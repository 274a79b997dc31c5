//! Recipes through TLS by a user who may touch one namespace only: what is granted works, and nothing else does.

use crate::common::{Cluster, Kind, LIMIT, eventually, soon, value};
use quorate_client::etcd_client::{Certificate, Client, Permission, TlsOptions};
use quorate_client::{Error, Instance, Namespace, Session, SessionOptions, connect_options};

on_both!(a_user_of_one_namespace_coordinates_within_it, recipes_outlive_their_token_and_a_restart);

/// Whom the certificate names: each member has an address of its own.
const NAME: &str = "store.test";

/// A cluster of one member with TLS, and users: `root`, and `app` for the keys under `app/`.
async fn secured(kind: Kind, token_ttl: &str) -> Cluster {
    let issued = rcgen::generate_simple_self_signed([NAME.to_owned()]).unwrap();
    let folder = std::env::temp_dir().join(format!("quorate-certificate-{}-{kind:?}-{token_ttl}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let (certificate, key) = (folder.join("server.pem"), folder.join("server-key.pem"));
    std::fs::write(&certificate, issued.cert.pem()).unwrap();
    std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    let tls = TlsOptions::new().domain_name(NAME).ca_certificate(Certificate::from_pem(issued.cert.pem()));
    let arguments = [
        ("--cert-file", certificate.to_str().unwrap()),
        ("--key-file", key.to_str().unwrap()),
        // Whoever logged in does so again after the restart, and each try has a second: a busy etcd takes longer than that for
        // the usual cost, and the tries pile up.
        ("--bcrypt-cost", "4"),
        ("--auth-token-ttl", token_ttl),
    ];
    let mut cluster = Cluster::start_with(kind, 1, "https", &arguments, connect_options().with_tls(tls)).await;

    let mut root = cluster.client().await;
    for (user, role) in [("root", "root"), ("app", "app")] {
        root.role_add(role).await.unwrap();
        root.user_add(user, format!("{user}'s word"), None).await.unwrap();
        root.user_grant_role(user, role).await.unwrap();
    }
    root.role_grant_permission("app", Permission::read_write("app/").with_prefix()).await.unwrap();
    root.auth_enable().await.unwrap();
    cluster.options = cluster.options.with_user("app", "app's word");
    cluster
}

async fn a_user_of_one_namespace_coordinates_within_it(kind: Kind) {
    let mut cluster = secured(kind, "300").await;
    let wrong = cluster.options.clone().with_user("app", "another word");
    assert!(Client::connect(cluster.endpoints(), Some(wrong)).await.is_err());

    let namespace = cluster.namespace().await;
    // Longer than the restart below takes.
    let session = Session::open(&namespace, SessionOptions::ttl(LIMIT)).await.unwrap();
    let held = soon("the lock", namespace.mutex("lock").unwrap().lock(&session)).await.unwrap();
    let leadership = soon("the lead", namespace.election("lead").unwrap().campaign(&session, "me")).await.unwrap();
    let mut instances = namespace.discover("web").await.unwrap();
    let registered = namespace.register("web", "1", &Instance::at("10.0.0.1:80"), SessionOptions::ttl(LIMIT)).await;
    let registered = registered.unwrap();
    soon("the instance", instances.wait_for(|present| present.by_name.len() == 1)).await.unwrap();

    // Others' keys are out of reach, and the refusal says so.
    let others = Namespace::new(cluster.client().await, "other").unwrap();
    let (mutex, elsewhere) = (others.mutex("lock").unwrap(), Session::open(&others, SessionOptions::ttl(LIMIT)).await);
    let refused = soon("the refusal", mutex.lock(&elsewhere.unwrap())).await;
    let Err(Error::Refused(cause)) = refused else { panic!("locked what is not granted") };
    assert!(cause.to_string().contains("permission denied"), "{cause}");

    // A restarted member of etcd knows no token any more; what is held stays held.
    cluster.members[0].kill();
    cluster.members[0].start();
    cluster.ready(0).await;
    soon("a write behind the fence", async {
        while let Err(error) = held.put("data", "mine").await {
            assert!(matches!(error, Error::OutcomeUnknown(_)), "{error}");
        }
    })
    .await;
    let client = cluster.client().await;
    eventually("the write is there", || async { value(&client, "app/data").await.as_deref() == Some("mine") }).await;
    assert!(leadership.is_held());
    registered.deregister().await;
    soon("the instance goes", instances.wait_for(|present| present.by_name.is_empty())).await.unwrap();
}

async fn recipes_outlive_their_token_and_a_restart(kind: Kind) {
    let mut cluster = secured(kind, "3").await;
    let namespace = cluster.namespace().await;
    let mut instances = namespace.discover("web").await.unwrap();
    let instance = Instance::at("10.0.0.1:80");
    let registered = namespace.register("web", "1", &instance, SessionOptions::ttl(LIMIT)).await.unwrap();
    soon("the instance", instances.wait_for(|present| present.by_name.len() == 1)).await.unwrap();

    // A lease that is longer than a token's life serves as the clock.
    let lease = cluster.client().await.lease_grant(5, None).await.unwrap().id();
    eventually("the end of the lease", || async {
        cluster.client().await.lease_time_to_live(lease, None).await.is_ok_and(|left| left.ttl() < 0)
    })
    .await;
    cluster.members[0].kill();
    cluster.members[0].start();
    cluster.ready(0).await;

    let _second = namespace.register("web", "2", &instance, SessionOptions::ttl(LIMIT)).await.unwrap();
    soon("both instances", instances.wait_for(|present| present.by_name.len() == 2)).await.unwrap();
    registered.deregister().await;
    soon("the first one goes", instances.wait_for(|present| present.by_name.len() == 1)).await.unwrap();
}
