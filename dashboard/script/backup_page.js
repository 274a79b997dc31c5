// This file shows the Backup page: the state of the continuous backup, its restore points, and the commands for
// point-in-time recovery.
//
// The page is read-only. A restore runs from the command line, because it must also work when no member is serving.

/** The time axis has about one label for this many pixels. */
const TICK_PIXELS = 120;
/** The distance between two labels of the axis is one of these, in seconds, or a multiple of the last. */
const TICK_STEPS = [1, 5, 15, 30, 60, 300, 900, 1800, 3600, 3 * 3600, 6 * 3600, 12 * 3600, 86400];

/** @type {BackupReply | undefined} */
let backup;
/**
 * The user chose this restore point, in seconds since 1970. Without a choice, the page shows the newest one. The value
 * is NaN while the user's text is not a time.
 * @type {number | undefined}
 */
let chosenTime;
/** Each logout increases this number, so that replies for an earlier user are dropped. */
let backupTurn = 0;
let isReadingBackup = false;

/**
 * Returns a time as the commands read it. All times of this page are in UTC, like those of `quorate backup list`.
 * @param {number} unixSeconds
 */
const utcText = unixSeconds => `${new Date(unixSeconds * 1000).toISOString().slice(0, 19)}Z`;

/** @param {number} unixSeconds */
const utcLabel = unixSeconds => utcText(unixSeconds).replace("T", " ").slice(0, -1);

/** @param {number} seconds */
const keptText = seconds =>
  seconds % 86400 ? duration(seconds).replace(/ 0 \w+$/, "") : counted(seconds / 86400, "day");

/**
 * Returns the first and the last second that can be restored, or undefined if the members confirm none.
 * @param {BackupReply | undefined} status
 */
function spanOf(status) {
  if (!status?.oldest) return undefined;
  return { first: status.oldest.unix_s, last: Math.max(status.oldest.unix_s, status.uploaded?.unix_s ?? 0) };
}

/**
 * @param {BackupReply} status
 * @returns {[state: string, tone: Tone]}
 */
function backupStateOf({ url, running, problem, warnings }) {
  if (!running) return [url ? "stopped" : "off", "warn"];
  if (problem) return ["failing", "bad"];
  return ["running", warnings.length ? "warn" : "good"];
}

/** @param {BackupReply} status */
function showBackupFacts(status) {
  const { url, running, encrypted, kept, uploaded, uploader, waiting_s, checked_unix_s } = status;
  const [state, tone] = backupStateOf(status);
  /** @type {[string, Content][]} */
  const facts = [["State", element("span", { className: `pill ${tone}` }, state)]];

  if (url) facts.push(["Backup destination", element("code", {}, plain(url))]);
  if (uploaded) facts.push(["Last upload", `revision ${count(uploaded.revision)}`]);
  if (running) {
    facts.push(
      ["Upload lag", waiting_s ? duration(waiting_s) : status.problem ? "unknown" : "none"],
      ["Uploading member", uploader === "0" ? "none yet" : nameOf(uploader)],
      ["Last check", checked_unix_s ? `${utcLabel(checked_unix_s)} UTC` : "none yet"],
      ["Encryption", encrypted ? "on" : "off"],
    );
  }
  showFacts("backup-facts", facts);

  const periods = [
    kept.all_s && `every second for ${keptText(kept.all_s)}`,
    kept.hourly_s && `every hour for ${keptText(kept.hourly_s)}`,
    kept.daily_s && `every day for ${keptText(kept.daily_s)}`,
  ].filter(period => typeof period === "string");
  const retention = `The backup keeps a restore point ${new Intl.ListFormat("en").format(periods)}. `;
  say("backup-kept", running && periods.length ? retention : "");
}

/**
 * Draws the labels of the time axis.
 * @param {{ first: number, last: number }} span
 */
function drawTicks({ first, last }) {
  const width = $("axis-ticks").clientWidth;
  const least = ((last - first) * TICK_PIXELS) / (width || 1);
  const step = TICK_STEPS.find(seconds => seconds >= least) ?? Math.ceil(least / 86400) * 86400;

  const parts = [];
  for (let time = Math.ceil(first / step) * step; time < last; time += step) {
    const x = ((time - first) / (last - first)) * width;
    if (x < 30 || x > width - 30) continue;

    const text = utcText(time);
    const label = time % 86400 ? text.slice(11, step < 60 ? 19 : 16) : text.slice(0, 10);
    parts.push(
      drawn("line", { x1: x, x2: x, y1: 0, y2: 5 }),
      drawn("text", { x, y: 17, "text-anchor": "middle" }, label),
    );
  }
  $("axis-ticks").replaceChildren(...parts);
}

/**
 * @param {BackupReply} status
 * @param {string} time
 */
function showRestoreCommands({ url, encrypted }, time) {
  const from = shellWord(utf8(url));
  const key = encrypted ? " --key-file=KEY_FILE" : "";
  const rollback = `quorate ctl rollback PREFIX --prefix --to=${time} --backup=${from}${key} ${onlyCluster()} --dry-run`;
  renew($("restore-keys"), [commandBox(rollback)]);
  renew($("restore-drill"), [commandBox(`quorate recover --drill --from=${from} --to=${time}`)]);
  renew($("restore-cluster"), [commandBox(`quorate recover --to=${time}`)]);
}

/** Shows the time axis, and the commands for the chosen restore point. */
function showRestorePoints() {
  const span = spanOf(backup);
  $("axis-box").hidden = !span;
  say("older-points-title", span ? "Older restore points" : "Restore points");
  if (!backup || !span) {
    $("restore").hidden = true;
    return;
  }

  const { first, last } = span;
  const time = chosenTime ?? last;
  const isCovered = time >= first && time <= last;
  Object.assign($("axis"), { min: first, max: last, value: Number.isNaN(time) ? last : time });
  $("axis").ariaValueText = utcLabel($("axis").valueAsNumber);
  if (chosenTime === undefined) $("restore-time").value = utcText(time);

  // The times are rounded up to a second, in which the cluster may have reached further revisions.
  say("axis-first", `${utcLabel(first)}\nrevision ${count(present(backup.oldest).revision)} or later`);
  say("axis-last", `${utcLabel(last)}\nrevision ${count(backup.uploaded?.revision)} or later`);
  drawTicks(span);

  const doubt = Number.isNaN(time)
    ? `Enter a time in UTC, such as ${utcText(last)}.`
    : "The members have not confirmed a restore point for this time. Select a time on the axis.";
  say("restore-doubt", isCovered ? "" : doubt);
  $("restore").hidden = !isCovered;
  if (isCovered) showRestoreCommands(backup, utcText(time));
}

/**
 * Returns the next step for the backup's state, and its commands. The header explains the problems of a running backup.
 * @param {BackupReply} status
 * @returns {[hint: string, ...commands: string[]]}
 */
function backupAdviceOf({ url, running, oldest, remedy }) {
  if (!url) {
    const start = `quorate ctl backup start s3://BUCKET/PREFIX ${onlyCluster()}`;
    return ["This cluster has no continuous backup, so it has no restore points. This command starts a backup:", start];
  }

  const list = `quorate backup list ${shellWord(utf8(url))}`;
  if (remedy && !running) return [`${remedy.advice}. The one below it lists the restore points:`, ...remedy.commands, list];
  if (oldest) return ["This command lists all restore points:", list];
  return ["No restore point is currently confirmed. This command lists the restore points at the backup destination:", list];
}

/** @param {BackupReply} status */
function showBackup(status) {
  backup = status;
  showBackupFacts(status);

  const [hint, ...commands] = backupAdviceOf(status);
  say("backup-hint", hint);
  renew($("backup-command"), commands.map(command => commandBox(command)));
  showRestorePoints();
}

/** Empties the page, and shows the note in place of the restore points. */
function clearBackup(note = "") {
  backupTurn++;
  isReadingBackup = false;
  backup = undefined;

  for (const id of ["facts", "kept", "command"]) say(`backup-${id}`, "");
  for (const id of ["restore-keys", "restore-drill", "restore-cluster", "axis-first", "axis-last"]) say(id, "");
  say("backup-hint", note);
  showRestorePoints();
}

/**
 * Empties the page, because an earlier state says nothing about the backup now.
 * @param {string} cause
 */
function showBackupUnknown(cause) {
  const advice = 'To list the restore points without a running cluster, run "quorate backup list URL".';
  clearBackup(`The dashboard cannot read the state of the backup. ${cause} ${advice}`);
}

async function refreshBackup() {
  if (!isRoot) return clearBackup("Only a user with the root role can see the backup.");
  if (isReadingBackup) return undefined;
  isReadingBackup = true;
  const turn = backupTurn;

  try {
    const status = await call("/dashboard/backup", {});
    if (turn !== backupTurn) return undefined;
    isReadingBackup = false;
    return showBackup(status);
  } catch (error) {
    return turn === backupTurn ? showBackupUnknown(reason(error)) : undefined;
  }
}

$("axis").oninput = () => {
  chosenTime = $("axis").valueAsNumber;
  $("restore-time").value = utcText(chosenTime);
  showRestorePoints();
};

// The field must not change under the cursor, so entering it chooses the time that it shows.
$("restore-time").onfocus = () => {
  chosenTime ??= spanOf(backup)?.last;
};

$("restore-time").oninput = () => {
  const text = $("restore-time")
    .value.trim()
    .replace(" ", "T")
    .replace(/(Z| UTC)?$/, "Z");
  const time = Date.parse(text) / 1000;
  // Converting the time back to text rejects the loose formats and the impossible dates that browsers accept.
  chosenTime = !Number.isNaN(time) && utcText(time) === text ? time : NaN;
  showRestorePoints();
};

$("restore-newest").onclick = () => {
  chosenTime = undefined;
  showRestorePoints();
};

new ResizeObserver(showRestorePoints).observe($("backup-view"));
