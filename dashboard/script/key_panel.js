// This file shows the selected key on the Keys page: its value, its facts and its history.
//
// It uses `showEditor`, `restoreValue` and `settleSave` from key_editor.js and key_changes.js, which come later in the
// joined script, because the editor is a part of the panel.

/**
 * @typedef {object} Chosen
 * @property {string} name The name is "" for a new key, and when no key is chosen.
 * @property {Place["api"]} api
 * @property {boolean} isNew
 * @property {Uint8Array} [key] Only a v3 key has this field.
 * @property {number} seenAt The panel is up to date at this revision of the store. It is infinite while polls must not
 *   read the key: during the first read, and after a denial.
 * @property {number} [compactedAt] The page read the history after the compaction of this revision.
 * @property {number} historyPages The user has asked for this many pages of the history.
 * @property {KeyValue} [kv]
 * @property {Uint8Array} [value]
 * @property {boolean} [keepsNote] The note tells the outcome of the user's own change, so the next read leaves it.
 * @property {boolean} [isRead] A member answered the last request for this key.
 */

/**
 * The panel shows this key.
 * @type {Chosen | undefined}
 */
let chosen;
/** Each new read of the chosen key increases this number, so that replies to an earlier read are dropped. */
let keyTurn = 0;

/** Scrolls to the panel, which is below the list on narrow screens. */
const scrollToPanel = () =>
  $("key").scrollIntoView({ block: matchMedia("(max-width: 800px)").matches ? "start" : "nearest" });

/** @param {string} note */
function sayOfKey(note, isRefusal = false) {
  say("key-note", note);
  $("key-note").className = isRefusal ? "refusal" : "soft";
}

/**
 * @param {KeyValue} kv
 * @param {Uint8Array} value
 * @returns {Content[]}
 */
function factsOf({ mod_revision, version, lease }, value) {
  const object = kubernetesName(value);
  const form = textOf(value, LINE_CHARACTERS) === undefined ? " (each \\xNN is one byte)" : "";
  const text = `${object ? `${object}. ` : ""}Revision ${mod_revision}, version ${version}, ${size(value.length)}${form}`;
  return lease ? [`${text}, lease `, leaseLink(lease)] : [text];
}

/**
 * Puts a value of the chosen key into the panel.
 * @param {Uint8Array | undefined} value
 * @param {Content[]} facts
 */
function showValue(value, facts) {
  present(chosen).value = value;
  say("value", value ? readable(value) || "(empty)" : "");
  renew($("key-facts"), [element("span", {}, ...facts)]);
  showEditor();
}

/**
 * @param {Chosen} mine
 * @param {() => boolean} isDropped
 */
async function readV2Key(mine, isDropped) {
  const { value, modifiedIndex, createdIndex, ttl } = await nodeOfV2(mine.name);
  if (isDropped()) return;

  const facts = `Modified at index ${modifiedIndex}, created at index ${createdIndex}${ttl ? `, ${ttl} s left` : ""}.`;
  Object.assign(mine, { isRead: true, seenAt: 0 });
  showValue(utf8(value || ""), [`${facts} The dashboard cannot edit v2 keys.`]);
  sayOfKey("");
}

/**
 * @param {Chosen} mine
 * @param {() => boolean} isDropped
 */
async function readV3Key(mine, isDropped) {
  const key = present(mine.key);
  const { kv, revision } = await newest(key);
  if (isDropped()) return;

  if (!mine.isRead || kv?.mod_revision !== mine.kv?.mod_revision || kv?.value !== mine.kv?.value) {
    const absence = mine.kv ? "This key was deleted." : "This key does not exist.";
    const value = kv && bytesOf(kv.value);
    Object.assign(mine, { kv, isRead: true, seenAt: 0 });
    if (!mine.keepsNote) sayOfKey(kv ? "" : absence);
    showValue(value, kv ? factsOf(kv, present(value)) : []);
    if (settleSave(edits.get(mine.name), kv)) return;
  }
  mine.keepsNote = false;

  // A key that is absent at two reads may have existed in between.
  if (!mine.seenAt || !kv || mine.compactedAt !== compactRevision) {
    const compactedAt = compactRevision;
    const history = await readHistory(key, mine.historyPages);
    if (isDropped()) return;
    mine.compactedAt = compactedAt;
    showHistory(key, history, restoreValue);
  }
  mine.seenAt = revision;
}

/** Reads the chosen key. If no member answers, the panel keeps what it has read, and this function fails. */
async function readKey() {
  const mine = present(chosen);
  const turn = ++keyTurn;
  const isDropped = () => turn !== keyTurn || mine !== chosen;

  try {
    await (mine.key ? readV3Key(mine, isDropped) : readV2Key(mine, isDropped));
  } catch (error) {
    if (isDropped()) return;
    if (mine.isRead && isTransient(error)) throw error;

    // Members count and log refusals, so the page does not repeat a refused read by itself.
    Object.assign(mine, { kv: undefined, isRead: false, seenAt: isDenied(error) ? Infinity : 0 });
    clearHistory();
    showValue(undefined, []);
    sayOfKey(reason(error), true);
  }
}

/** Reads the chosen key after an action of the user. The next poll reports a failure. */
const rereadKey = () => readKey().catch(() => {});

/** Reads the chosen key again if the store has changed. The revision of the store says nothing about v2 keys. */
async function refreshKey() {
  if (!chosen?.name || chosen.seenAt === Infinity) return;
  if (!chosen.key || storeRevision > chosen.seenAt || chosen.compactedAt !== compactRevision) await readKey();
}

/** Shows the key of the current place, or the form for a new key. */
function chooseKey(isNew = false) {
  const name = isNew ? "" : place.key;
  const key = name && place.api === "v3" ? typed(name) : undefined;
  chosen = { name, api: place.api, isNew, key, seenAt: Infinity, historyPages: 1 };
  keyTurn++;

  $("key-title").replaceChildren(isNew ? "New key" : "Key ", key ? nameCode(key) : element("code", {}, name));
  $("key-access").hidden = !key;
  $("key-access").href = linkTo({ view: "users", access: name });
  sayOfKey(name || isNew ? "" : "Select a key to see its value.");
  clearHistory();
  showValue(undefined, []);
  if (name) rereadKey();
}

function openPanel() {
  if (chosen && !chosen.isNew && chosen.name === place.key && chosen.api === place.api) return;
  chooseKey();
  if (place.key) scrollToPanel();
}

function clearPanel() {
  chosen = undefined;
  keyTurn++;

  clearHistory();
  $("confirm").close();
  for (const id of ["key-title", "key-facts", "key-note", "value", "confirm-name", "editor-note", "editor-hint"]) say(id, "");
  $("editor-value").value = "";
  $("key-access").removeAttribute("href");
}

$("older-versions").onclick = () => {
  const mine = present(chosen);
  Object.assign(mine, { historyPages: mine.historyPages + 1, seenAt: 0 });
  rereadKey();
};
