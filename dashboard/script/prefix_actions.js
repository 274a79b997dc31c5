// This file exports or deletes all keys under the prefix that the Keys page lists.

/** An export is at most as large as a file that `quorate ctl config apply` reads. */
const EXPORT_BYTES_MAX = 64 << 20;
/** The browser gets this long to save an export. */
const DOWNLOAD_MS = 60_000;
/** By default, one transaction holds this many keys. */
const TRANSACTION_KEYS_MAX = 128;
/** The import of a file of this size fits into one request by default, even if each name is sent twice. */
const TRANSACTION_FILE_BYTES = 512 << 10;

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
  let [first, last] = ["", ""];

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
        throw new Refused(`The key ${shortened(bytesOf(key))} is not valid UTF-8. Use "quorate ctl config export".`);
      }
      const entry = `  ${JSON.stringify({ key: name, flags: 0, value })}`;
      bytes += utf8(`${entry},\n`).length;
      if (bytes > EXPORT_BYTES_MAX) {
        throw new Refused(`The file would be larger than ${size(EXPORT_BYTES_MAX)}. Choose a longer prefix.`);
      }
      entries.push(entry);
      last = atob(key);
      first ||= last;
    }
  }
  return { entries, bytes, leased, revision, shared: rawBytes(commonDirectory(first, last)) };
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

/**
 * Returns the name of an export's file. A checksum tells apart prefixes with the same words, such as a/b and a-b.
 * @param {Uint8Array} prefix
 * @param {Int64 | undefined} revision
 */
function exportName(prefix, revision) {
  const words = shown(prefix).match(/\w+/g) ?? ["keys"];
  const checksum = prefix.reduce((sum, byte) => (sum * 257 + byte + 1) % 0xfffffffb, 0);
  return `${words.join("-").slice(0, 80)}-${checksum.toString(16)}-${revision}.json`;
}

/**
 * Returns the command that imports an export, and a sentence about it. `config apply` takes a directory, and prints a
 * rollback of that whole directory. So there is a command only if a directory within the prefix holds all keys of the file.
 * @param {Uint8Array} prefix
 * @param {string} name
 * @param {Awaited<ReturnType<typeof readExport>>} exported
 */
function importAdvice(prefix, name, { entries, bytes, shared }) {
  const directory = !prefix.length || prefix.at(-1) === 47 ? prefix : shared;
  if (!startsWith(directory, prefix)) {
    const advice =
      " There is no import command for this file, because config apply works on a whole directory of keys, and its rollback would affect keys outside this prefix. To get an import command, export a prefix that ends in a slash.";
    return { advice, command: "" };
  }

  const isLarge = entries.length > TRANSACTION_KEYS_MAX || bytes > TRANSACTION_FILE_BYTES;
  const command = prefixCommand("config apply", directory, { words: [name], flags: isLarge ? ["--in-parts"] : [] });
  const parts = isLarge ? ". It may need several transactions, so clients may briefly see only some of the keys" : "";
  return { advice: command && ` This command imports the file${parts}:`, command };
}

/** @param {Uint8Array} prefix */
async function exportPrefix(prefix) {
  showResult("The export is reading the keys. You cannot delete a prefix until it has finished.", "", "progress");
  const turn = resultTurn;

  try {
    const exported = await readExport(prefix, () => turn !== resultTurn);
    if (turn !== resultTurn) return;
    const { entries, leased, revision } = exported;
    const leftOut = leased ? ` The export omits ${counted(leased, "key")} with a lease.` : "";
    if (!entries.length) throw new Refused(`There are no keys to export.${leftOut}`);

    const name = exportName(prefix, revision);
    download(name, `[\n${entries.join(",\n")}\n]\n`);

    const { advice, command } = importAdvice(prefix, name, exported);
    const summary = `Exported ${counted(entries.length, "key")} at revision ${revision} to ${name}.${leftOut}`;
    showResult(summary + advice, command);
  } catch (error) {
    if (turn === resultTurn) showResult(`The export failed. ${reason(error)}`, "", "refusal");
  }
}

/**
 * Shows the outcome of a deletion, and the command that undoes it.
 * @param {string} outcome
 * @param {Uint8Array} prefix
 * @param {bigint} before This revision still has the keys.
 * @param {Int64} [deletedAt] The revision of the deletion, if it is known.
 */
function showDeletion(outcome, prefix, before, deletedAt) {
  const point = deletedAt ? `--undo=${deletedAt}` : `--to=${before}`;
  const command = prefixCommand("rollback", prefix, { flags: ["--prefix", point] });
  const later = deletedAt ? "" : " It also undoes later changes under the prefix.";
  const undo = command
    ? `Until the next compaction, this command restores the deleted keys, except for keys with a lease.${later}`
    : `Until the next compaction, you can still read the deleted keys at revision ${before}.`;
  addDeletion({ text: `${outcome} ${undo}`, command });
}

/**
 * Deletes the keys with a prefix, unless one of them was created or changed after a revision.
 * @param {Uint8Array} prefix
 * @param {Int64} revision
 */
async function deletePrefix(prefix, revision) {
  const keys = rangeOf(prefix);
  const turn = sessionTurn;
  const { succeeded, responses, header } = await askHome("/v3/kv/txn", {
    compare: [{ ...keys, target: "MOD", result: "LESS", mod_revision: String(BigInt(revision) + 1n) }],
    success: [{ request_delete_range: keys }],
    failure: [],
  }).catch(error => {
    if (isUncertain(error) && turn === sessionTurn) {
      showDeletion(`The keys with the prefix ${shortened(prefix)} may have been deleted.`, prefix, BigInt(revision));
    }
    throw error;
  });
  const deleted = Number(responses?.[0].response_delete_range?.deleted || 0);
  if (!succeeded) return false;
  if (turn !== sessionTurn) return true;

  if (deleted) {
    const outcome = `Deleted ${counted(deleted, "key")} with the prefix ${shortened(prefix)}.`;
    showDeletion(outcome, prefix, BigInt(present(header.revision)) - 1n, header.revision);
  } else {
    // A browser repeats a request whose connection broke, so the first attempt may have deleted the keys.
    showDeletion(`The keys with the prefix ${shortened(prefix)} are deleted.`, prefix, BigInt(revision));
  }
  rereadList();
  return true;
}

/**
 * Says how many of the keys with a prefix a rollback cannot restore.
 * @param {Uint8Array} prefix
 */
async function leasedNote(prefix) {
  const { keys, large, isCut } = await scanKeys(prefix, () => true, () => !$("removal").open);
  const leased = keys.filter(({ lease }) => lease).length;
  const verdict = `${count(leased)} ${leased === 1 ? "has" : "have"} a lease and cannot be restored`;
  if (isCut || large.length) return ` Of the ${counted(keys.length - large.length, "key")} that the dashboard has read, ${verdict}.`;
  return leased ? ` Of these, ${verdict}.` : "";
}

/** @param {Uint8Array} prefix */
function askPrefixDeletion(prefix) {
  const title = ["Delete all keys that begin with ", nameCode(prefix), "?"];
  const hint =
    "Clients see the deletion immediately. You can roll it back until the next compaction, except for keys with a lease.";

  confirmRemoval({ title, hint, button: "Delete" }, async () => {
    const reply = await range({ ...rangeOf(prefix), keys_only: true, limit: String(NAMED_KEYS_MAX) });
    const [total, revision] = [Number(reply.count || 0), present(reply.header.revision)];
    if (!total) return { summary: "No key has this prefix.", keys: [], total, button: "Delete" };

    return {
      summary: `This deletes ${counted(total, "key")}.${await leasedNote(prefix)}`,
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
