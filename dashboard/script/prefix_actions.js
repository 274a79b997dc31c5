// This file exports and deletes all keys with the prefix that the keys page lists.

/** An export is at most as large as a file that `quorate ctl config apply` reads. */
const EXPORT_BYTES_MAX = 64 << 20;
/** The browser gets this long to save an export. */
const DOWNLOAD_MS = 60_000;

/** Each new result increases this number, so that an earlier export stops. */
let resultTurn = 0;

/**
 * Shows the result of an action above the list, where it stays until the user closes it.
 * @param {string} text
 */
function showResult(text, command = "", isRefusal = false) {
  resultTurn++;
  say("result-text", text);
  $("result-text").className = isRefusal ? "refusal" : "";
  $("result-command").replaceChildren(...(command ? [commandBox(command)] : []));
  $("result").hidden = !text;
  if (text) $("result").scrollIntoView({ block: "nearest" });
}

/** @param {Uint8Array} prefix */
const rangeOf = prefix => ({
  key: base64(prefix.length ? prefix : Uint8Array.of(0)),
  range_end: base64(prefixEnd(prefix)),
});

/**
 * Reads the keys with a prefix at one revision, as entries of `consul kv export`. That format keeps whole names and
 * binary values. Like `quorate ctl config export`, it leaves out keys on leases, which belong to running programs.
 * @param {Uint8Array} prefix
 * @param {() => boolean} isDropped
 */
async function readExport(prefix, isDropped) {
  const request = rangeOf(prefix);
  const { revision } = (await range({ ...request, count_only: true })).header;
  /** @type {string[]} */
  const entries = [];
  let [bytes, leased] = [0, 0];

  for (let more = true; more && !isDropped();) {
    let page = await range({ ...request, revision, limit: String(PAGE_KEYS_MAX) }, parsePage);
    if (page.more && !page.kvs) page = await range({ ...request, revision, limit: "1" });
    more = Boolean(page.more);

    for (const { key, value = "", lease } of page.kvs || []) {
      request.key = btoa(`${atob(key)}\0`);
      if (lease) {
        leased++;
        continue;
      }

      const name = decoded(bytesOf(key));
      if (name === undefined) {
        throw new Refused(`JSON cannot hold the name ${shortened(bytesOf(key))}. Use quorate ctl config export.`);
      }
      const entry = `  ${JSON.stringify({ key: name, flags: 0, value })}`;
      bytes += utf8(`${entry},\n`).length;
      if (bytes > EXPORT_BYTES_MAX) {
        throw new Refused(`The file would be larger than ${size(EXPORT_BYTES_MAX)}. Choose a longer prefix.`);
      }
      entries.push(entry);
    }
  }
  return { entries, leased, revision };
}

/**
 * @param {string} name
 * @param {string} json
 */
function download(name, json) {
  const href = URL.createObjectURL(new Blob([json], { type: "application/json" }));
  element("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}

/** @param {Uint8Array} prefix */
async function exportPrefix(prefix) {
  showResult("Reading the keys for the export.");
  const turn = resultTurn;

  try {
    const { entries, leased, revision } = await readExport(prefix, () => turn !== resultTurn);
    if (turn !== resultTurn) return;
    const leftOut = leased ? ` The export leaves out ${counted(leased, "key")} on leases.` : "";
    if (!entries.length) throw new Refused(`There are no keys to export.${leftOut}`);

    const words = shown(prefix).match(/\w+/g) ?? ["keys"];
    const name = `${words.join("-").slice(0, 80)}-${revision}.json`;
    download(name, `[\n${entries.join(",\n")}\n]\n`);

    // `config apply` takes a folder, and keeps the whole names of the keys below it.
    const folder = prefix.slice(0, prefix.lastIndexOf(47) + 1);
    const command = prefixCommand("config apply", folder, { words: [name] });
    const summary = `Exported ${counted(entries.length, "key")} of revision ${revision} to ${name}.${leftOut}`;
    showResult(command ? `${summary} This command imports the file:` : summary, command);
  } catch (error) {
    if (turn === resultTurn) showResult(`Not exported. ${reason(error)}`, "", true);
  }
}

/**
 * Deletes the keys with a prefix, unless one of them was created or changed after a revision.
 * @param {Uint8Array} prefix
 * @param {Int64} revision
 */
async function deletePrefix(prefix, revision) {
  const keys = rangeOf(prefix);
  const { succeeded, responses, header } = await askHome("/v3/kv/txn", {
    compare: [{ ...keys, target: "MOD", result: "LESS", mod_revision: String(BigInt(revision) + 1n) }],
    success: [{ request_delete_range: keys }],
    failure: [],
  });
  const deleted = Number(responses?.[0].response_delete_range?.deleted || 0);
  if (!succeeded || !deleted) return false;
  if (needsLogin) return true;

  const before = BigInt(present(header.revision)) - 1n;
  const command = prefixCommand("rollback", prefix, { flags: [`--to=${before}`] });
  const undo = command
    ? "Until the next compaction, this command brings them back, except for keys on leases. It also undoes later changes below the prefix."
    : `Until the next compaction, revision ${before} still has them.`;
  showResult(`Deleted ${counted(deleted, "key")} with the prefix ${shortened(prefix)}. ${undo}`, command);
  browse();
  return true;
}

/** @param {Uint8Array} prefix */
function askPrefixDeletion(prefix) {
  const title = ["Delete all keys that begin with ", element("code", {}, shown(prefix)), "?"];
  const hint =
    "Clients see the deletion at once. You can roll it back until the next compaction, except for keys on leases.";

  confirmRemoval({ title, hint, button: "Delete" }, async () => {
    const reply = await range({ ...rangeOf(prefix), keys_only: true, limit: String(NAMED_KEYS_MAX) });
    const [total, revision] = [Number(reply.count || 0), present(reply.header.revision)];
    if (!total) return { summary: "No key has this prefix.", keys: [], total, button: "Delete" };

    return {
      summary: `This deletes ${counted(total, "key")}:`,
      keys: (reply.kvs || []).map(({ key }) => key),
      total,
      button: `Delete ${counted(total, "key")}`,
      act: () => deletePrefix(prefix, revision),
    };
  });
}

// Both buttons act on the prefix of the list, whatever the user has typed into the field since.
$("export-prefix").onclick = () => exportPrefix(present(listing).prefix);
$("delete-prefix").onclick = () => askPrefixDeletion(present(listing).prefix);
$("result-close").onclick = () => showResult("");
