// This file shows the cluster's name, main figures and members.

/** Names the cluster in the header by a host that it advertises, since a tunnel hides the host from the address bar. */
function showClusterName() {
  if (!timeline && !clusterId) return;

  const [url] = urlsOf(members.get(homeId)?.member);
  say("cluster-name", `${url?.host ?? location.host}\n${timeline ? "Timeline" : "Cluster ID"} ${clusterName()}`);
  $("cluster-name").title = `Commands name this cluster with ${onlyCluster()}`;
}

/** Returns the figures that only a member's metrics have. */
function measuredFacts() {
  const looks = sortedMembers().flatMap(({ status, last }) => (status && last) ?? []);
  if (!looks.length) return [];

  /** @param {string} name */
  const highest = name => count(Math.max(...looks.map(({ metrics }) => metrics.sums[name] || 0)));
  const { metrics } = looks.find(({ id }) => id === leaderId) ?? looks[0];
  return /** @type {[string, Content][]} */ ([
    ["Keys", highest("etcd_debugging_mvcc_keys_total")],
    ["Leases", highest("quorate_leases")],
    ["Backup", element("a", { href: linkTo({ view: "backup" }) }, backupState(metrics))],
  ]);
}

function showCluster() {
  showHeader();
  showClusterName();
  fill("members", sortedMembers().map(memberRow), "");
  drawCharts();

  if (isLost) showBackupUnknown(pollRefusal || NO_MEMBER);
  if (!isConnected) return say("facts", "");
  return showFacts("facts", [
    ["Leader", isLeaderless ? "none known" : nameOf(leaderId)],
    ["Term", count(raftTerm)],
    ["Revision", count(storeRevision)],
    ...measuredFacts(),
    ["Cluster ID", element("code", {}, hex(clusterId))],
  ]);
}

function clearCluster() {
  clearHeader();
  for (const id of ["facts", "members", "events"]) say(id, "");
  $("events-section").hidden = true;
}
