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
  const text = version.deleted ? element("em", {}, "deleted") : bytesText(kubernetesName(value) || cut(value));
  const footer = element("div", { className: "version" }, small(authorOf(version)), element("span", {}, ...buttons));
  return row([version.revision, "number"], [text, footer, ""]);
}

/**
 * Reads the versions of a key, and returns their rows, newest first, and a note about those that are missing.
 * @param {Uint8Array} key
 * @param {(value: Uint8Array) => void} restore
 */
async function readHistory(key, restore) {
  try {
    const request = { key: base64(key), limit: VERSIONS_MAX, serializable: isLeaderless };
    const { versions = [], more, compact_revision } = await call("/v3/quorate/history", request);
    const rows = versions.map((version, at) => {
      const subject = `revision ${version.revision}`;
      const buttons = [
        actionButton("Compare", subject, () => openDiff(key, versions, at)),
        actionButton("Restore", subject, () => restore(bytesOf(version.value))),
      ];
      return versionRow(version, at && !version.deleted ? buttons : []);
    });

    if (more) return { rows, note: "Older versions are not shown." };
    return { rows, note: compact_revision ? `Changes before revision ${compact_revision} were compacted.` : "" };
  } catch (error) {
    return { rows: [], note: reason(error) };
  }
}
