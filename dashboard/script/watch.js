// This file watches a key or a prefix and lists its changes on the Keys page.

const CHANGES_MAX = 200;
const RETRY_MS = 1000;

/**
 * @typedef {object} Watch
 * @property {Uint8Array} key
 * @property {Uint8Array} end
 * @property {Int64} [next] The next connection starts at this revision.
 * @property {string} [base]
 * @property {AbortController} [connection]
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
  $("watch-name").textContent = "";
}

/**
 * @param {Watch} mine
 * @param {WatchReply} reply
 */
function takeChanges(mine, { header, events = [], canceled, cancel_reason, compact_revision }) {
  const time = clock(new Date());
  if (canceled) {
    if (!compact_revision) throw new Refused(cancel_reason || "The cluster cancelled this watch.");
    mine.next = compact_revision;
    $("changes").prepend(
      row(time, [compact_revision, "number"], "", "Earlier changes were compacted while the dashboard was disconnected."),
    );
    return;
  }

  mine.next ||= String(BigInt(header.revision || 0) + 1n);
  if (!events.length) return;

  // Only what stays in the list becomes a row, however many changes arrive at once.
  $("changes").prepend(
    ...events
      .slice(-CHANGES_MAX)
      .reverse()
      .map(({ type, kv }) => {
        const name = shown(bytesOf(kv.key));
        const isDeletion = type === "DELETE";
        return row(
          time,
          [kv.mod_revision, "number"],
          element("a", { className: "bytes", href: linkToKey(name) }, name),
          isDeletion ? element("span", { className: "refusal" }, "deleted") : bytesText(cut(bytesOf(kv.value))),
        );
      }),
  );
  while ($("changes").children.length > CHANGES_MAX) $("changes").lastChild?.remove();
  mine.next = String(BigInt(present(events.at(-1)).kv.mod_revision) + 1n);
}

/**
 * Reads one line of JSON for each message, until the connection ends.
 * @param {Watch} mine
 */
async function readChanges(mine) {
  mine.base = bases()[0];
  mine.connection = new AbortController();
  const create_request = { key: base64(mine.key), range_end: base64(mine.end), start_revision: mine.next || "0" };
  await check(mine.base);
  const response = await post(mine.base, "/v3/watch", { create_request }, mine.connection.signal);

  const reader = present(response.body).pipeThrough(new TextDecoderStream()).getReader();
  for (let text = "", isOpen = true; isOpen;) {
    const { value = "\n", done } = await reader.read();
    if (watch !== mine) return;
    isOpen = !done;

    const lines = (text + value).split("\n");
    text = present(lines.pop());
    for (const line of lines.filter(Boolean)) {
      /** @type {WatchLine} */
      const { result, error, message } = JSON.parse(line);
      if (!result) throw new Refused(error?.message || message || "The cluster refused this watch.");

      checkHeader(result.header);
      takeChanges(mine, result);
      if (result.canceled) return;
      say("watch-note", `Watching for changes. The list keeps the latest ${CHANGES_MAX}.`);
    }
  }
}

/**
 * Starts a watch, and reconnects until the user stops it or the cluster refuses it.
 * @param {string} name
 * @param {boolean} isPrefix
 */
async function startWatch(name, isPrefix) {
  closeWatch();
  const key = typed(name);
  const isAll = !key.length;
  /** @type {Watch} */
  const mine = { key: isAll ? Uint8Array.of(0) : key, end: isPrefix ? prefixEnd(key) : new Uint8Array() };
  watch = mine;

  $("watch").hidden = false;
  $("watch-stop").textContent = "Stop";
  $("watch-title").replaceChildren(
    isPrefix && !isAll ? "Changes under " : "Changes to ",
    element("code", { id: "watch-name" }, isAll ? "all keys" : name),
  );
  say("watch-note", "Connecting…");
  $("watch").scrollIntoView({ block: "nearest" });
  $("watch-stop").focus({ preventScroll: true });

  while (watch === mine) {
    try {
      await readChanges(mine);
    } catch (error) {
      if (watch !== mine) return;
      if (error instanceof Refused && !isLoginRefusal(error)) return stopWatch(reason(error));
      failing.add(present(mine.base));
    }
    if (watch !== mine) return;

    // The next connection continues after the last change that arrived.
    say("watch-note", "The connection was lost. The dashboard is reconnecting.");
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
