// This file shows the cluster's state, main figures, alarms and warnings.

/** @type {Record<string, string>} */
const GONE = {
  unreachable: "is unreachable",
  "not responding": "is not responding",
  "not confirmed": "is not confirmed: the server at its URL is disconnected, is catching up or belongs to another cluster",
};

/** @type {Record<string, string>} */
const ALARMS = {
  NOSPACE: "The storage quota is exceeded. The cluster refuses writes until you free some space. With --quorate-sticky-nospace, you must also disarm the alarm.",
  CORRUPT: "The member's data differs from the data of the other members.",
};

/** These metrics are 1 while a member's peer port is less protected than its client port. */
const EXPOSURES = {
  quorate_peer_authority_shared:
    "The same certificate authority (CA) signs client and peer certificates, so a client whose certificate names a member's host can act as a member. Set --peer-cert-allowed-cn to the members' common names, or use a separate CA for peer certificates.",
  quorate_peer_port_open:
    "Clients must present a certificate but peers need none, so any program that can reach the peer port can act as a member. Use https peer URLs with --peer-trusted-ca-file.",
};

const NO_LEADER = "The cluster has no leader. It refuses writes, and the keys on this page may be stale.";
const CUT_OFF =
  "Only replicas are responding, and they have no leader. The voting members may still be serving, so open the dashboard of a voting member. The keys on this page may be stale.";

/** @typedef {Seen & { status: StatusReply, last: Look }} Answering */

/**
 * A member that has a status also has a look, because `lookAt` sets both.
 * @param {Seen} seen
 * @returns {seen is Answering}
 */
const isAnswering = seen => Boolean(seen.status);

/** @param {Seen} seen */
const isReplica = ({ member }) => Boolean(member.isReplica);

/** @param {Answering[]} known */
function alarmsOf(known) {
  const found = known
    .flatMap(({ status }) => status.errors || [])
    .flatMap(text => [...text.matchAll(/memberID:(\d+)\s+alarm:(\w+)/g)]);
  return [
    ...new Set(found.map(([, id, alarm]) => `Member ${nameOf(id)} has a ${alarm} alarm. ${ALARMS[alarm] || ""}`.trim())),
  ];
}

/** Names the cluster in the header by a host that it advertises, since a tunnel hides the host from the address bar. */
function showClusterName() {
  if (!timeline && !clusterId) return;

  const [url] = urlsOf(members.get(homeId)?.member);
  say("cluster-name", `${url?.host ?? location.host}\n${timeline ? "Timeline" : "Cluster ID"} ${clusterName()}`);
  $("cluster-name").title = `Commands name this cluster with ${onlyCluster()}`;
}

function showCluster() {
  const all = sortedMembers();
  const known = all.filter(isAnswering);
  /** @param {(seen: Answering) => number} figure */
  const highest = figure => Math.max(0, ...known.map(figure));

  // The member at the page's own address decides which members count as running.
  const home = known.find(seen => seen.base === "");
  const peers = new Set((home ? [home] : known).flatMap(seen => [...seen.last.metrics.peers]));
  /** @param {Seen} seen */
  const isLinked = seen => peers.has(hex(seen.member.ID));

  // Other members may reach a member whose client URLs serve gRPC only (--listen-client-http-urls) or lead the browser
  // elsewhere.
  for (const seen of all) {
    const isMissed = ["unreachable", "not confirmed"].includes(seen.failure ?? "");
    seen.isElsewhere = isMissed && !seen.last && !seen.impairment && isLinked(seen);
  }
  for (const seen of all) if (seen.isElsewhere) seen.lostAt = undefined;

  const term = highest(({ status }) => Number(status.raftTerm));
  const leader = known.find(seen => Number(seen.status.raftTerm) === term && knowsLeader(seen))?.status.leader;

  // A replica without a leader may be cut off from a healthy cluster. Only the other members can tell.
  const isCutOff = !leader && known.every(isReplica);

  const rows = all.map(seen => memberRow(seen, leader));
  fill("members", rows, "no members");
  drawCharts();
  showClusterName();

  if (!isConnected && !isLost) {
    showState("connecting", "warn");
    return;
  }
  if (!known.length) {
    showState("no connection", "bad");
    say("failure", isHomeStrange ? STRANGE_HOME : "No member is responding. The dashboard keeps retrying.");
    for (const id of ["alarms", "warnings", "facts"]) say(id, "");
    showBackupUnknown("No member is responding.");
    return;
  }

  const leading = known.find(({ member }) => member.ID === leader) ?? known[0];
  showFacts("facts", [
    ["Leader", leader ? nameOf(leader) : isCutOff ? "unknown" : "none"],
    ["Term", count(term)],
    ["Revision", count(storeRevision)],
    ["Keys", count(highest(({ last }) => last.metrics.sums.etcd_debugging_mvcc_keys_total || 0))],
    ["Leases", count(highest(({ last }) => last.metrics.sums.quorate_leases || 0))],
    ["Backup", element("a", { href: linkTo({ view: "backup" }) }, backupState(leading.last.metrics))],
    ["Cluster ID", element("code", {}, hex(known[0].status.header.cluster_id))],
  ]);

  const away = all.filter(seen => seen.failure && !seen.isElsewhere);
  const alarms = alarmsOf(known);
  say("alarms", alarms.join("\n"));

  const warnings = away.map(({ member, failure = "", impairment }) => {
    const served =
      member.ID === homeId && answering !== homeId
        ? ` It served this page, so the dashboard now reads from member ${nameOf(answering)}. To change keys, open that member's dashboard.`
        : "";
    const kind = member.isReplica ? "Replica" : "Member";
    if (impairment) return `${kind} ${nameOf(member.ID)} is ${impairment}, and takes no clients. Its log says what it needs.${served}`;
    return `${kind} ${nameOf(member.ID)} ${GONE[failure] || `refuses the dashboard's requests: ${failure}`}.${served}`;
  });
  const unlinked = home ? known.filter(seen => seen.member.ID !== home.member.ID && !isLinked(seen)) : [];
  for (const { member } of unlinked) {
    warnings.push(`Member ${nameOf(present(home).member.ID)} has no connection to member ${nameOf(member.ID)}.`);
  }
  const late = leader ? known.filter(seen => isReplica(seen) && (!knowsLeader(seen) || isLagging(seen))) : [];
  for (const seen of late) {
    const problem = knowsLeader(seen) ? `lags by ${lagText(lagOf(seen) ?? 0)}` : "is disconnected from the leader";
    warnings.push(`Replica ${nameOf(seen.member.ID)} ${problem}. Its serializable reads and watches are stale.`);
  }
  const hindered = leader && !alarms.length ? known.filter(seen => seen.status.errors?.length && !late.includes(seen)) : [];
  for (const { member, status } of hindered) {
    warnings.push(`Member ${nameOf(member.ID)} cannot write (${status.errors?.join("; ")}).`);
  }
  if (isHomeStrange) warnings.push(STRANGE_HOME);
  for (const seen of known) {
    const share = inUse(seen) / quotaOf(seen);
    if (share >= QUOTA_WARNING && share < Infinity) {
      warnings.push(`Member ${seen.member.name} is using ${Math.floor(share * 100)}% of its storage quota.`);
    }
  }
  for (const [metric, text] of Object.entries(EXPOSURES)) {
    const names = known.filter(({ last }) => last.metrics.sums[metric]).map(({ member }) => nameOf(member.ID));
    if (names.length) warnings.push(`Security warning for ${names.join(", ")}: ${text} See "Who may act as a member" in docs/security.md.`);
  }
  say("warnings", warnings.join("\n"));

  // Replicas are counted separately, because they do not affect the quorum. A replica's missing connections count against it.
  const unreached = home && isReplica(home) && unlinked.length ? [...away, home] : [...away, ...unlinked];
  const troubled = new Set([...unreached, ...late, ...hindered].filter(isReplica));
  /** @param {Seen[]} some */
  const voters = some => some.filter(({ member }) => !member.isLearner).length;
  const ofVoters = `of ${voters(all)}${voters(all) < all.length ? " voters" : ""}`;

  say("failure", leader ? "" : isCutOff ? CUT_OFF : NO_LEADER);
  if (!leader) showState(isCutOff ? "cut off" : "no leader", "bad");
  else if (alarms.length) showState("alarm", "bad");
  else if (voters(unreached)) showState(`${voters(unreached)} ${ofVoters} unreachable`, "warn");
  else if (voters(hindered)) showState(`${voters(hindered)} ${ofVoters} cannot write`, "warn");
  else if (troubled.size) showState(`${counted(troubled.size, "replica")} unhealthy`, "warn");
  else if (unreached.length || hindered.length) showState("learner unhealthy", "warn");
  else if (isHomeStrange) showState("reload required", "warn");
  else if (all.some(seen => !seen.status && !isLinked(seen))) showState("connecting", "warn");
  else showState("healthy", "good");
}

function clearCluster() {
  for (const id of ["facts", "members", "events", "alarms", "warnings", "failure"]) say(id, "");
  $("events-section").hidden = true;
}
