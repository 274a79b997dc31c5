// This file shows the selected key on the Keys page: its value, its history and any unsaved text.

/**
 * @typedef {object} Chosen
 * @property {string} name The name is "" for a new key, and when no key is chosen.
 * @property {Uint8Array} [key] Only a v3 key has this field.
 * @property {number} seenAt The panel is up to date at this revision of the store.
 * @property {KeyValue} [kv]
 * @property {Uint8Array} [value]
 * @property {boolean} [isRead] A member answered the request for this key.
 */

/**
 * @typedef {object} Edit
 * @property {string} text
 * @property {string} begun The user began with this text.
 * @property {boolean} isEscaped Each \xNN in the text stands for one byte.
 * @property {Int64} revision Save succeeds only if the key still has this revision.
 * @property {boolean} [hasConflict]
 */

/**
 * The panel shows this key.
 * @type {Chosen | undefined}
 */
let chosen;
/** Each new read of the chosen key increases this number, so that replies to an earlier read are dropped. */
let keyTurn = 0;
let isNew = false;

/**
 * This map keeps unsaved texts while the user looks at other keys. The name "" stands for a new key.
 * @type {Map<string, Edit>}
 */
const edits = new Map();

/** Scrolls to the panel, which is below the list on narrow screens. */
const showPanel = () =>
  $("key").scrollIntoView({ block: matchMedia("(max-width: 800px)").matches ? "start" : "nearest" });

/** Reads and shows the key of the current place. */
async function openKey(note = "") {
  const turn = ++keyTurn;
  const name = isNew ? "" : place.key;
  chosen = { name, key: name && place.api === "v3" ? typed(name) : undefined, seenAt: Infinity };
  $("history").replaceChildren();
  $("older").hidden = true;
  if (!name) return showKey(isNew ? "" : "Select a key to see its value.");

  try {
    if (place.api === "v2") {
      const node = await nodeOfV2(name);
      if (turn !== keyTurn) return undefined;
      Object.assign(chosen, { value: utf8(node.value || "") });
      showKey("");
      $("key-facts").textContent =
        `Modified at index ${node.modifiedIndex}, created at index ${node.createdIndex}${node.ttl ? `, ${node.ttl} s left` : ""}. The dashboard cannot edit v2 keys.`;
      return undefined;
    }

    const key = present(chosen.key);
    const { kv, revision } = await newest(key);
    if (turn !== keyTurn) return undefined;

    Object.assign(chosen, { kv, value: kv && bytesOf(kv.value), seenAt: revision, isRead: true });
    if (edits.has(name) && edits.get(name)?.revision !== (kv?.mod_revision || "0")) return conflict(kv);
    showKey(note || (kv ? "" : "This key does not exist."));
    await showHistory(turn, key);
  } catch (error) {
    if (turn !== keyTurn || needsLogin) return undefined;
    if (!(error instanceof Refused)) chosen.seenAt = 0;
    showKey(reason(error), true);
  }
  return undefined;
}

/**
 * @param {KeyValue} kv
 * @param {Uint8Array} value
 * @returns {Content[]}
 */
function factsOf({ mod_revision, version, lease }, value) {
  const object = kubernetesName(value);
  const text = `${object ? `${object}. ` : ""}Revision ${mod_revision}, version ${version}, ${size(value.length)}`;
  return lease ? [`${text}, lease `, leaseLink(lease)] : [text];
}

/**
 * Draws the panel from `chosen` and `edits`.
 * @param {string} note
 */
function showKey(note, isRefusal = false) {
  const { name, kv, value } = present(chosen);
  const edit = edits.get(name);
  const isEditing = edit && (name || isNew) && place.api === "v3";

  $("key-title").replaceChildren(isNew ? "New key" : "Key ", isNew ? "" : element("code", {}, name));
  say("key-note", note);
  $("key-note").className = isRefusal ? "refusal" : "soft";
  $("key-facts").replaceChildren(...(kv ? factsOf(kv, present(value)) : []));
  $("key-access").hidden = !name || place.api !== "v3";
  $("key-access").href = linkTo({ view: "users", access: name });
  $("key-actions").hidden = !name || place.api !== "v3" || Boolean(isEditing);
  $("edit").hidden = $("delete").hidden = !kv;

  // While the user edits, the stored value appears only if it is not the value that the user began with.
  $("value").hidden = !value || Boolean(isEditing && edit.revision === kv?.mod_revision && !edit.hasConflict);
  $("value").textContent = value ? readable(value) || "(empty)" : "";

  $("editor").hidden = !isEditing;
  if (!isEditing) return;
  $("editor-name-label").hidden = !isNew;
  $("editor-name").disabled = !isNew;
  if ($("editor-value").value !== edit.text) $("editor-value").value = edit.text;
  $("editor-hint").textContent = edit.isEscaped
    ? "This value contains bytes that are not printable text. Each \\xNN stands for one byte."
    : kv?.lease
      ? "The key keeps its lease."
      : "";
}

/**
 * @param {number} turn
 * @param {Uint8Array} key
 */
async function showHistory(turn, key) {
  const { rows, note } = await readHistory(key, restoreValue);
  if (turn !== keyTurn) return;

  $("older").hidden = !rows.length && !note;
  $("history").replaceChildren(...rows);
  $("history-note").textContent = note;
}

/**
 * Starts to edit the chosen key, with a value as the text.
 * @param {Uint8Array | undefined} value
 */
function beginEdit(value) {
  const { name, kv } = present(chosen);
  const text = value ? shownValue(value) : "";
  const isEscaped = value !== undefined && text !== decoded(value);
  edits.set(name, { text, begun: text, isEscaped, revision: kv?.mod_revision || "0" });
  showKey("");
}

/**
 * Puts an earlier value into the editor, so that the user sees it before it is written.
 * @param {Uint8Array} value
 */
function restoreValue(value) {
  const edit = edits.get(present(chosen).name);
  if (edit && edit.text !== edit.begun) return showKey("Save or cancel your changes first.", true);

  beginEdit(value);
  showKey("The editor contains the earlier value. Click Save to write it as a new version.");
  return $("save").focus();
}

/**
 * Reads the chosen key again if the store has changed, or if no member answered the last read.
 * @param {number} revision
 */
async function followKey(revision) {
  if (!chosen?.key || revision <= chosen.seenAt || $("save").disabled) return;

  const mine = chosen;
  const turn = keyTurn;
  const answer = await newest(chosen.key).catch(() => undefined);
  if (turn !== keyTurn || !answer) return;

  const { kv } = answer;
  mine.seenAt = revision;
  if (mine.isRead && kv?.mod_revision === mine.kv?.mod_revision) return;
  if (edits.has(mine.name)) conflict(kv);
  else openKey(kv || !mine.isRead ? "" : "This key was deleted.");
}

/**
 * Shows the stored value beside the user's text. Save is disabled for a moment, so that a click that was meant for the
 * earlier state does not replace a value that the user has not seen.
 * @param {KeyValue | undefined} kv
 */
function conflict(kv) {
  $("save").disabled = true;
  setTimeout(() => {
    $("save").disabled = false;
  }, READ_MS);

  const mine = present(chosen);
  const edit = present(edits.get(mine.name));
  Object.assign(mine, { kv, value: kv && bytesOf(kv.value) });
  Object.assign(edit, { revision: kv?.mod_revision || "0", hasConflict: true });

  $("history").replaceChildren();
  showHistory(++keyTurn, present(mine.key));
  showKey(
    kv
      ? "Another client changed this key. The current value is shown above your text. Click Save to overwrite it."
      : "Another client deleted this key. Click Save to create it again, without a lease.",
    true,
  );
}
