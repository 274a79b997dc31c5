// This file watches a key or a prefix and lists its changes on the Keys page.

const CHANGES_MAX = 200;
const RETRY_MS = 1000;
/** Each poll reads the times of at most this many changes. */
const TIMES_PER_POLL = 20;

/**
 * @typedef {object} Watch
 * @property {string} name
 * @property {boolean} isPrefix
 * @property {Uint8Array} key
 * @property {Uint8Array} end
 * @property {Int64} [next] The next connection starts at this revision.
 * @property {string} [base]
 * @property {AbortController} [connection]
 * @property {number} heardAt The connection began, or brought its last message, at this time.
 * @property {boolean} [isOpen] The member has confirmed the watch on this connection.
 * @property {boolean} [isTiming] The page is reading the times of changes.
 */

/** @type {Watch | undefined} */
let watch;

function stopWatch(note = "The watch was stopped.") {
  if (!watch) return;

  watch.connection?.abort();
  watch = undefined;
  say("watch-note", note);
  $("watch-stop").textContent = "Close";
}

function closeWatch() {
  stopWatch();
  $("watch").hidden = true;
  $("changes").replaceChildren();
  say("watch-title", "");
}

/**
 * An event has no time, so its row shows the time of its arrival until the page has read the key's history.
 * @param {NonNullable<WatchReply["events"]>[number]} event
 */
function changeRow({ type, kv }) {
  const key = bytesOf(kv.key);
  const untimed = { className: "soft", "data-untimed": kv.key, "data-revision": kv.mod_revision };
  return row(
    element("span", untimed, `received ${clock(new Date())}`),
    [kv.mod_revision, "number"],
    nameLink(key, linkToKey(shown(key))),
    type === "DELETE" ? element("span", { className: "refusal" }, "deleted") : valueText(bytesOf(kv.value)),
  );
}

/** @param {HTMLElement} field */
async function showChangeTime(field) {
  const { untimed: key = "", revision = "" } = field.dataset;
  const request = { key, before: String(BigInt(revision) + 1n), limit: 1, serializable: isLeaderless };
  try {
    const version = (await call("/v3/quorate/history", request)).versions?.[0];
    if (version?.revision === revision && version.unix_s) field.replaceWith(timeText(version.unix_s));
  } catch (error) {
    if (isTransient(error)) return;
  }
  delete field.dataset.untimed;
}

/** @param {Watch} mine */
function showWatchState({ base = "", isOpen }) {
  if (isOpen && !troubleOf(base)) say("watch-note", `Watching for changes. The list keeps the latest ${CHANGES_MAX}.`);
  else if (isLeaderless && isConnected) say("watch-note", "The list may be stale, because no member that responds has a leader.");
  else say("watch-note", "The list may be stale, because the connection was lost. The dashboard is reconnecting.");
}

/** Moves the watch away from a member that has failed, is cut off or is silent, and reads the times of the newest changes. */
async function followWatch() {
  const mine = watch;
  if (mine?.base === undefined) return;

  // Behind a load balancer, the polls say nothing about the watch's member. Only a new connection tells a member that
  // hangs from keys that do not change.
  const silentMs = Date.now() - mine.heardAt;
  const isInDoubt = silentMs > STALE_MS && !(mine.isOpen && Number(mine.next) === storeRevision + 1);
  if (mine.isOpen || silentMs > INTERVAL_MS) showWatchState(mine);
  if (isInDoubt || failing.has(mine.base) || troubleOf(bases()[0]) < troubleOf(mine.base)) mine.connection?.abort();
  if (mine.isTiming) return;

  const fields = /** @type {HTMLElement[]} */ ([...$("changes").querySelectorAll("[data-untimed]")]);
  mine.isTiming = true;
  await Promise.all(fields.slice(0, TIMES_PER_POLL).map(showChangeTime));
  mine.isTiming = false;
}

/**
 * @param {Watch} mine
 * @param {WatchReply} reply
 */
function takeChanges(mine, { header, events = [], canceled, cancel_reason, compact_revision }) {
  if (canceled) {
    if (!compact_revision) throw new Refused(cancel_reason || "The cluster cancelled this watch.");
    mine.next = compact_revision;
    $("changes").prepend(
      row("", [compact_revision, "number"], "", "Earlier changes were compacted while the dashboard was disconnected."),
    );
    return;
  }

  // After the confirmation, a reply without events says that the watch has had all changes up to its revision.
  const following = BigInt(header.revision || 0) + 1n;
  if (!mine.next || (mine.isOpen && !events.length && following > BigInt(mine.next))) mine.next = String(following);
  if (!events.length) return;

  // Only what stays in the list becomes a row, however many changes arrive at once.
  $("changes").prepend(...events.slice(-CHANGES_MAX).reverse().map(changeRow));
  while ($("changes").children.length > CHANGES_MAX) $("changes").lastChild?.remove();
  mine.next = String(BigInt(present(events.at(-1)).kv.mod_revision) + 1n);
}

/**
 * Begins the list again if the cluster lacks revisions that the watch has seen, and returns whether it did.
 * @param {Watch} mine
 * @param {WatchReply} confirmation
 */
async function restartIfAhead(mine, { header }) {
  /** @param {ReplyHeader} header */
  const isAheadOf = ({ revision }) => Number(mine.next) > Number(revision) + 1;
  if (!isAheadOf(header)) return false;

  // The member may only lag, so a quorum has to confirm it.
  const current = await call("/v3/kv/range", { key: base64(mine.key), keys_only: true });
  if (watch !== mine || !isAheadOf(current.header)) return false;

  const { revision = "0" } = current.header;
  mine.next = String(BigInt(revision) + 1n);
  const note = "The cluster has gone back to earlier data. The list shows only the changes after this revision.";
  $("changes").replaceChildren(row("", [revision, "number"], "", note));
  return true;
}

/**
 * Reads one line of JSON for each message, until the connection ends.
 * @param {Watch} mine
 */
async function readChanges(mine) {
  mine.base = bases()[0];
  mine.connection = new AbortController();
  mine.heardAt = Date.now();
  const create_request = { key: base64(mine.key), range_end: base64(mine.end), start_revision: mine.next || "0" };
  await check(mine.base);
  // Behind a load balancer, only the member itself can tell that it is cut off. CORS forbids this header at other addresses.
  const metadata = mine.base ? undefined : { "Grpc-Metadata-hasleader": "true" };
  const messages = [{ create_request }, { progress_request: {} }];
  const response = await post(mine.base, "/v3/watch", messages, mine.connection.signal, metadata);
  if (!response.ok) throw await failureOf(response);

  const reader = present(response.body).pipeThrough(new TextDecoderStream()).getReader();
  for (let text = "", isOpen = true; isOpen;) {
    const { value = "\n", done } = await reader.read();
    if (watch !== mine) return;
    isOpen = !done;

    const lines = (text + value).split("\n");
    text = present(lines.pop());
    for (const line of lines.filter(Boolean)) {
      /** @type {WatchLine} */
      const { result, error } = JSON.parse(line);
      if (!result) throw new Unavailable(error?.message);

      checkHeader(result.header);
      if (result.created && !result.canceled && (await restartIfAhead(mine, result))) mine.connection.abort();
      mine.connection.signal.throwIfAborted();

      takeChanges(mine, result);
      if (result.canceled) return;
      mine.heardAt = Date.now();
      mine.isOpen ||= result.created;
      showWatchState(mine);
    }
  }
}

/**
 * Starts a watch, and reconnects until the user stops it or lacks the permission for it.
 * @param {string} name
 * @param {boolean} isPrefix
 * @param {Int64} [next] The watch continues an earlier one at this revision.
 */
async function startWatch(name, isPrefix, next) {
  closeWatch();
  const key = typed(name);
  const isAll = !key.length;
  const end = isPrefix ? prefixEnd(key) : new Uint8Array();
  /** @type {Watch} */
  const mine = { name, isPrefix, key: isAll ? Uint8Array.of(0) : key, end, next, heardAt: Date.now() };
  watch = mine;

  $("watch").hidden = false;
  $("watch-stop").textContent = "Stop";
  $("watch-title").replaceChildren(
    isPrefix && !isAll ? "Changes under " : "Changes to ",
    isAll ? "all keys" : nameCode(key),
  );
  say("watch-note", "Connecting…");
  $("watch").scrollIntoView({ block: "nearest" });
  $("watch-stop").focus({ preventScroll: true });

  while (watch === mine) {
    try {
      await readChanges(mine);
    } catch (error) {
      if (watch !== mine) return;
      if (isDenied(error)) return stopWatch(reason(error));
      if (!mine.connection?.signal.aborted) failing.add(present(mine.base));
    }
    if (watch !== mine) return;

    // The next connection continues after the last change that arrived.
    mine.isOpen = false;
    // If the page itself has ended the connection to a member that works, the user need not notice.
    if (mine.connection?.signal.aborted && !troubleOf(bases()[0])) continue;
    showWatchState(mine);
    await delay(RETRY_MS);
  }
}

$("watch-prefix").onclick = () => startWatch($("prefix").value, true);
$("watch-key").onclick = () => startWatch(present(chosen).name, false);

$("watch-stop").onclick = () => {
  if (watch) return stopWatch();
  closeWatch();
  return $("watch-prefix").focus();
};
