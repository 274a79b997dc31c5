// This file builds the rows of the member table on the Cluster page.

/** The meter changes its colour when a member uses this share of its storage quota. */
const QUOTA_WARNING = 0.8;

/**
 * Only replicas have this metric.
 * @param {Seen} seen
 */
const lagOf = ({ last }) => last?.metrics.sums.quorate_replica_lag_seconds;

/** @param {number} seconds */
const lagText = seconds => (seconds < 60 ? amount("seconds", seconds) : duration(seconds));

/**
 * Says why the page has no figures of a member that the others reach.
 * @param {Seen} seen
 */
function reachNote({ failure, lostAt }) {
  // A verdict from before the failure does not show that the member still runs.
  const { reply, askedAt = 0 } = currentHealth() ?? {};
  if (!failure || !reply || Number(lostAt) > askedAt) return "";
  return ["unreachable", "not responding", "not confirmed"].includes(failure) ? `running; URLs ${failure}` : failure;
}

/**
 * @param {Seen} seen
 * @returns {Cell}
 */
function stateCell(seen) {
  const { member, status, failure, lostAt } = seen;
  const judged = currentHealth()?.reply?.members.find(({ id }) => id === member.ID);
  const { state, tone } = judged ?? (isLost ? { state: failure ?? "", tone: "bad" } : { state: "unknown", tone: "warn" });

  const notes = [
    member.isReplica && state !== "replica" && "replica",
    member.isReplica && status && !knowsLeader(seen) && "no leader",
    tone === "bad" ? lostAt && `since ${clock(lostAt)}` : member.name && reachNote(seen),
  ];
  const pill = element("span", { className: `pill ${state === "leader" ? state : tone}` }, state);
  return [pill, ...notes.flatMap(note => (note ? small(note) : [])), ""];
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

/** @param {Seen} seen */
function memberRow(seen) {
  const { member, status, last, behind = 0 } = seen;
  const sums = last?.metrics.sums;
  const sample = seen.samples.at(-1);

  const name = [member.name || "-", small((member.clientURLs || []).join(" ")), ""];
  const id = element("code", {}, hex(member.ID));
  const pill = stateCell(seen);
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
  if (member.ID === leaderId) made.className = "lead";
  return made;
}
