//! A cluster loses all its data, and is restored from its continuous backup.

use crate::cluster::{ALL, Cluster, json, revision};
use crate::process::{eventually, output};

const GET: &str = "get --prefix app/";

#[test]
fn a_lost_cluster_is_restored_to_the_revision_before_a_mistake() {
    let mut cluster = Cluster::bootstrap("backup");
    await_upload(&cluster, 1);
    for line in ["put app/a 1", "put app/b 2", "put app/a 3", "put app/c 4", "del app/b"] {
        output(&mut cluster.as_app(&ALL, line)).unwrap();
    }
    let before = json(&mut cluster.as_app(&ALL, GET)).unwrap();
    assert_eq!(before["count"], 2);

    let mistake = json(&mut cluster.as_app(&ALL, "del --prefix app/")).unwrap();
    await_upload(&cluster, revision(&mistake));
    for index in ALL {
        cluster.kill(index);
        std::fs::remove_dir_all(cluster.members[index].directory.join("data")).unwrap();
    }

    restore(&mut cluster, revision(&before));

    // The login shows that the users and roles are back too.
    for index in ALL {
        let after = json(&mut cluster.as_app(&[index], GET)).unwrap();
        assert_eq!((revision(&after), &after["kvs"]), (revision(&before), &before["kvs"]));
    }
    assert_eq!(output(&mut cluster.as_app(&ALL, "get app/b --rev=3")).unwrap(), "app/b\n2\n");
    assert!(output(&mut cluster.as_app(&ALL, "get secret")).unwrap_err().contains("permission denied"));
    assert_eq!(revision(&json(&mut cluster.as_app(&ALL, "put app/d 5")).unwrap()), revision(&before) + 1);
}

fn await_upload(cluster: &Cluster, revision: i64) {
    eventually("the upload", || {
        let status = output(&mut cluster.as_root(&ALL, "backup status"))?;
        if status.contains(&format!("Uploaded: revision {revision} ")) { Ok(()) } else { Err(status) }
    });
}

/// Restores each member offline, as docs/continuous-backup.md says, and starts it.
fn restore(cluster: &mut Cluster, revision: i64) {
    let peers = cluster.members.each_ref().map(|member| format!("{}=https://{}", member.name, member.peer)).join(",");
    for member in &cluster.members {
        let mut restore = cluster.quorate("backup restore --key-file=backup.key --data-dir=data");
        restore.current_dir(&member.directory).arg(cluster.scratch.0.join("backup")).args([
            format!("--to={revision}"),
            "--bump-revision=0".to_owned(),
            format!("--name={}", member.name),
            format!("--initial-advertise-peer-urls=https://{}", member.peer),
            format!("--initial-cluster={peers}"),
            "--initial-cluster-token=restored".to_owned(),
        ]);
        output(&mut restore).unwrap();
    }

    for index in ALL {
        cluster.start(index);
    }
    cluster.await_health();
}
