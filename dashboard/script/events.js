// This file shows the state of the backup and the recent events on the Cluster page.

/**
 * Returns the state of the continuous backup in a member's metrics.
 * @param {Metrics} metrics
 * @returns {Content}
 */
function backupState({ sums }) {
  if (!sums.quorate_backup_running) return "off";

  const behind = `${duration(sums.quorate_backup_waiting_seconds || 0)} behind`;
  if (sums.quorate_backup_problem) return element("span", { className: "pill bad" }, `failing, ${behind}`);
  if (sums.quorate_backup_warnings) return element("span", { className: "pill warn" }, `warnings, ${behind}`);
  return `running, ${behind}`;
}

/** Shows the events that one member has seen since it started. Only root may read them. */
async function refreshEvents() {
  const reply = isRoot ? await call("/v3/quorate/activity", { events: true }).catch(() => undefined) : undefined;
  $("events-section").hidden = !reply || needsLogin;
  if (!reply || needsLogin) return;

  const rows = (reply.events || []).toReversed().map(({ unix_s, text }) => row(timeText(unix_s), plain(text)));
  fill("events", rows, "no events");
  say("events-source", `reported by member ${plain(reply.member_name)}`);
}
