// This file shows the history of the selected key with the author of each version, even if the key was deleted.

const VERSIONS_MAX = 50;

/** @param {KeyVersion} version */
function authorOf({ unix_s, user, address, ended_lease, expired }) {
  const parts = [
    unix_s && timeText(unix_s),
    ended_lease && `lease ${leaseText(ended_lease)} ${expired ? "expired" : "was revoked"}`,
    user && `by ${plain(user)}`,
    address && `from ${address}`,
  ];
  return parts.filter(Boolean).join(", ") || "author unknown";
}

/**
 * @param {KeyVersion} version
 * @param {HTMLButtonElement[]} buttons
 */
function versionRow(version, buttons) {
  const value = bytesOf(version.value);
  const object = kubernetesName(value);
  const text = version.deleted ? element("em", {}, "deleted") : object ? bytesText(object) : valueText(value);
  const footer = element("div", { className: "version" }, small(authorOf(version)), element("span", {}, ...buttons));
  return row([version.revision, "number"], [text, footer, ""]);
}

/** @typedef {{ versions: KeyVersion[], more?: boolean, note: string }} KeyHistory The newest version comes first. */

/**
 * Reads the versions of a key, and a note about those that are missing. It fails only if no member answers.
 * @param {Uint8Array} key
 * @param {number} pages
 * @returns {Promise<KeyHistory>}
 */
async function readHistory(key, pages) {
  /** @type {KeyVersion[]} */
  const versions = [];
  try {
    for (let number = 0; number < pages; number++) {
      const before = versions.at(-1)?.revision;
      const reply = await call("/v3/quorate/history", { key: base64(key), before, limit: VERSIONS_MAX, serializable: isLeaderless });
      versions.push(...(reply.versions ?? []));

      const { more, compact_revision } = reply;
      if (!more) return { versions, note: compact_revision ? `Changes before revision ${compact_revision} were compacted.` : "" };
    }
    return { versions, more: true, note: "" };
  } catch (error) {
    if (isTransient(error)) throw error;
    return { versions, note: reason(error) };
  }
}

/**
 * @param {Uint8Array} key
 * @param {KeyHistory} history
 * @param {(value: Uint8Array) => void} restore
 */
function showHistory(key, { versions, more, note }, restore) {
  const rows = versions.map((version, at) => {
    const subject = `revision ${version.revision}`;
    const buttons = [
      actionButton("Compare", subject, () => openDiff(key, versions, at)),
      actionButton("Restore", subject, () => restore(bytesOf(version.value))),
    ];
    return versionRow(version, at && !version.deleted ? buttons : []);
  });

  $("older").hidden = !rows.length && !note;
  $("older-versions").hidden = !more;
  // The buttons of a row refer to the whole list, so the rows stay only if no version has come or gone.
  const oldRows = [...$("history").children];
  if (rows.length !== oldRows.length || rows.some((made, at) => !made.isEqualNode(oldRows[at]))) {
    $("history").replaceChildren(...rows);
  }
  say("history-note", note);
}

function clearHistory() {
  $("older").hidden = true;
  for (const id of ["history", "history-note"]) say(id, "");
}
