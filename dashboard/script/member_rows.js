// This file builds the rows of the member table on the Cluster page.

/** The page warns when a member uses this share of its storage quota. */
const QUOTA_WARNING = 0.8;

/** The page warns when a replica lags by more than this. The alert QuorateReplicaLags has the same threshold. */
const LAG_WARNING_SECONDS = 10;

/**
 * Only replicas have this metric.
 * @param {Seen} seen
 */
const lagOf = ({ last }) => last?.metrics.sums.quorate_replica_lag_seconds;

/** @param {Seen} seen */
const isLagging = seen => (lagOf(seen) ?? 0) > LAG_WARNING_SECONDS;

/** @param {number} seconds */
const lagText = seconds => (seconds < 60 ? amount("seconds", seconds) : duration(seconds));

/**
 * @param {Seen} seen
 * @param {Int64 | undefined} leader
 * @returns {[state: string, tone: Tone]}
 */
function stateOf(seen, leader) {
  const { member, status, failure } = seen;
  if (!member.name && !status) return ["not started", "warn"];
  if (seen.impairment) return [seen.impairment, "bad"];
  if (seen.isElsewhere) {
    return [failure === "unreachable" ? "running; URLs unreachable" : "running; URLs not confirmed", "good"];
  }
  if (!status) return failure ? [failure, "bad"] : ["connecting", "warn"];
  if (status.errors?.some(error => error.startsWith("quorate: "))) return ["cannot write", "bad"];
  if (seen.last?.metrics.sums.quorate_quarantined) return ["quarantined", "bad"];
  if (member.isReplica) return ["replica", knowsLeader(seen) && !isLagging(seen) ? "good" : "warn"];
  if (status.isLearner) return ["learner", "warn"];
  return member.ID === leader ? ["leader", "leader"] : ["follower", "good"];
}

/**
 * @param {Seen} seen
 * @returns {Cell}
 */
function dataCell(seen) {
  const used = inUse(seen);
  const quota = quotaOf(seen);
  if (!(quota > 0 && quota < 2 ** 60)) return [size(used), small("no quota"), ""];

  const meter = element("meter", {
    max: quota,
    low: quota * QUOTA_WARNING,
    high: quota * 0.95,
    optimum: 0,
    value: used,
    "aria-label": "Storage quota usage",
  });
  return [`${size(used)} of ${size(quota)}`, meter, ""];
}

/**
 * @param {Seen} seen
 * @param {Int64 | undefined} leader
 */
function memberRow(seen, leader) {
  const { member, status, last, lostAt, behind = 0 } = seen;
  const [state, tone] = stateOf(seen, leader);
  const sums = last?.metrics.sums;
  const sample = seen.samples.at(-1);

  const name = [member.name || "-", small((member.clientURLs || []).join(" ")), ""];
  const id = element("code", {}, hex(member.ID));
  const pill = [
    element("span", { className: `pill ${tone}` }, state),
    ...(member.isReplica && !status ? [small("replica")] : []),
    ...(member.isReplica && status && !knowsLeader(seen) ? [small("no leader")] : []),
    ...(lostAt && tone === "bad" ? [small(`since ${clock(lostAt)}`)] : []),
    "",
  ];
  if (!status) return row(name, pill, "", "", "", "", "", "", "", id);

  const lag = lagOf(seen);
  const freeBytes = sums?.quorate_disk_free_bytes ?? -1;
  const slow = sums?.etcd_debugging_mvcc_slow_watcher_total;
  const made = row(
    name,
    pill,
    [
      count(status.raftAppliedIndex),
      small(behind > 0 || member.isReplica ? `${count(behind)} behind` : ""),
      ...(lag === undefined ? [] : [small(`lag ${lagText(lag)}`)]),
      "number",
    ],
    dataCell(seen),
    [freeBytes >= 0 ? size(freeBytes) : "-", "number"],
    [
      sample ? sample.requests.toFixed(1) : "-",
      ...(sample && sample.failed >= 0.05 ? [small(`${sample.failed.toFixed(1)} failed`)] : []),
      "number",
    ],
    [
      sums ? count(sums.etcd_debugging_mvcc_watcher_total) : "-",
      ...(slow ? [element("small", { className: "slow" }, `${count(slow)} slow`)] : []),
      "number",
    ],
    [sums?.process_start_time_seconds ? duration(Date.now() / 1000 - sums.process_start_time_seconds) : "-", "number"],
    [last?.metrics.version || "-", small(`etcd API ${status.version}`), ""],
    id,
  );
  if (member.ID === leader) made.className = "lead";
  return made;
}
