// This file shows the editor of a key, and keeps the user's unsaved texts.
//
// An edit remembers the revision at which it began, and no poll changes that. So Save never replaces a change of another
// client. Only the button that says so does.

/**
 * @typedef {object} Field
 * @property {string} text
 * @property {boolean} isBytes Each \xNN in the text stands for one byte.
 */

/**
 * @typedef {object} Edit
 * @property {Field} value
 * @property {Field} [name] Only the edit of a new key has a name.
 * @property {Field} begun The user began with this value.
 * @property {Int64} revision Save succeeds only if the key still has this revision. "0" stands for no key.
 * @property {Save} [sent] The page does not know yet whether this save was applied.
 * @property {boolean} [isSaving] The page is waiting for the reply to a save.
 * @property {string} [failure] The last save failed for this reason.
 * @property {boolean} [isNamed] The user has typed into the name.
 */

/**
 * This map keeps unsaved texts while the user looks at other keys. The name "" stands for a new key.
 * @type {Map<string, Edit>}
 */
const edits = new Map();

/**
 * The button that overwrites was last offered for this revision of the chosen key.
 * @type {Int64 | undefined}
 */
let offeredRevision;

/**
 * @param {Uint8Array} bytes
 * @param {string} kept The field can hold these control characters.
 * @returns {Field}
 */
function fieldOf(bytes, kept = "") {
  const text = textOf(bytes, kept);
  return { text: text ?? shown(bytes, kept), isBytes: text === undefined };
}

/** @param {Field} field */
const bytesOfField = ({ text, isBytes }) => (isBytes ? typed(text) : utf8(text));

/** @type {(one: Field, other: Field) => boolean} */
const isSameField = (one, other) => one.text === other.text && one.isBytes === other.isBytes;

/** @param {Edit} edit */
const isChanged = ({ value, begun }) => !isSameField(value, begun);

/** @param {KeyValue | undefined} kv */
const revisionOf = kv => kv?.mod_revision ?? "0";

/** Returns the edit that the panel shows. */
const openEdit = () => (chosen?.key || chosen?.isNew ? edits.get(chosen.name) : undefined);

/**
 * Says what a field will store, if its text could be read in two ways.
 * @param {string} subject
 * @param {Field | undefined} field
 */
function escapeHint(subject, field) {
  if (!field || !ESCAPE.test(field.text)) return "";
  const length = counted(bytesOfField(field).length, "byte");
  return field.isBytes
    ? `In the ${subject}, each \\xNN stands for one byte, so it has ${length}.`
    : `The ${subject} is stored as you typed it, in ${length}. If each \\xNN stands for one byte, choose Bytes.`;
}

/**
 * @param {"editor-name" | "editor-value"} id
 * @param {Field} field
 */
function showField(id, { text, isBytes }) {
  if ($(id).value !== text) $(id).value = text;
  $(`${id}-form`).value = isBytes ? "bytes" : "text";
}

/**
 * The button is disabled for a moment, so that a click that was meant for an earlier state replaces nothing.
 * @param {Int64 | undefined} revision The button is hidden without it.
 */
async function offerOverwrite(revision) {
  if (revision === offeredRevision) return;
  offeredRevision = revision;
  $("overwrite").hidden = revision === undefined;
  $("overwrite").textContent = revision === "0" ? "Create the deleted key again" : "Overwrite the other change";
  $("overwrite").disabled = true;

  await delay(READ_MS);
  if (revision === offeredRevision) $("overwrite").disabled = false;
}

/** Draws the editor and the buttons of the chosen key. */
function showEditor() {
  const { key, kv, value, isRead } = present(chosen);
  const edit = openEdit();
  const hasConflict = Boolean(edit && isRead && !edit.isSaving && edit.revision !== revisionOf(kv));

  $("key-actions").hidden = !key || Boolean(edit);
  $("edit").hidden = $("delete").hidden = !kv || !isRead;
  // While the user edits, the stored value appears only if it is not the value that the user began with.
  $("value").hidden = !value || Boolean(edit && !hasConflict);
  $("editor").hidden = !edit;
  offerOverwrite(hasConflict ? revisionOf(kv) : undefined);
  if (!edit) return;

  $("editor-name-box").hidden = $("editor-name").disabled = !edit.name;
  if (edit.name) showField("editor-name", edit.name);
  showField("editor-value", edit.value);
  $("save").disabled = $("cancel").disabled = Boolean(edit.isSaving);

  const hints = [escapeHint("name", edit.name), escapeHint("value", edit.value), kv?.lease && "The key keeps its lease."];
  say("editor-hint", hints.filter(Boolean).join(" "));
  const conflict = kv
    ? "Another client changed this key while you were editing it. Its current value is shown above your text."
    : "Another client deleted this key while you were editing it. If you create the key again, it has no lease.";
  say("editor-note", [edit.failure, hasConflict && conflict].filter(Boolean).join(" "));
}

/**
 * Starts to edit the chosen key, with a value as the text.
 * @param {Uint8Array} bytes
 */
function beginEdit(bytes) {
  const { name, kv } = present(chosen);
  const value = fieldOf(bytes, LINE_CHARACTERS);
  edits.set(name, { revision: revisionOf(kv), ...edits.get(name), value, begun: value });
  sayOfKey("");
  showEditor();
}

/**
 * Puts an earlier value into the editor, so that the user sees it before it is written.
 * @param {Uint8Array} value
 */
function restoreValue(value) {
  const edit = openEdit();
  if (edit && (isChanged(edit) || edit.isSaving)) {
    edit.failure = "Save or cancel your changes first.";
    showEditor();
  } else {
    beginEdit(value);
    sayOfKey("The editor contains the earlier value. Click Save to write it as a new version.");
  }
  $("save").focus();
}

/** @param {"editor-name" | "editor-value"} id */
const readField = id => ({ text: $(id).value, isBytes: $(`${id}-form`).value === "bytes" });

$("editor-value").oninput = () => {
  present(openEdit()).value = readField("editor-value");
  showEditor();
};

// The choice says what a typed text means. A value that the user has not touched keeps its bytes, and changes its notation.
$("editor-value-form").oninput = () => {
  const [edit, field] = [present(openEdit()), readField("editor-value")];
  if (isChanged(edit)) {
    edit.value = field;
  } else {
    const bytes = bytesOfField(edit.value);
    const converted = field.isBytes ? { ...field, text: shown(bytes, LINE_CHARACTERS) } : fieldOf(bytes, LINE_CHARACTERS);
    edit.value = edit.begun = converted;
    edit.failure = converted.isBytes === field.isBytes ? "" : "This value has bytes that Text cannot show.";
  }
  showEditor();
};

$("editor-name").oninput = $("editor-name-form").oninput = () => {
  Object.assign(present(openEdit()), { name: readField("editor-name"), isNamed: true });
  showEditor();
};

$("edit").onclick = () => {
  beginEdit(present(chosen?.value));
  $("editor-value").focus();
};

$("new-key").onclick = () => {
  const empty = { text: "", isBytes: false };
  const edit = edits.get("") ?? { value: empty, begun: empty, revision: "0" };
  // A name that the user typed for a value stays with that value.
  if (!edit.isNamed || !isChanged(edit)) Object.assign(edit, { name: fieldOf(typed(place.prefix)), isNamed: false });
  edits.set("", edit);

  chooseKey(true);
  scrollToPanel();
  $("editor-name").focus();
};

$("cancel").onclick = () => {
  const { name, isNew } = present(chosen);
  edits.delete(name);
  sayOfKey("");
  if (isNew) chooseKey();
  else showEditor();
  (isNew ? $("new-key") : $("edit")).focus();
};

window.onbeforeunload = event => {
  if ([...edits.values()].some(isChanged)) event.preventDefault();
};
