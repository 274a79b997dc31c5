// This file saves and deletes single keys. Each change is a transaction that compares the key's revision.
//
// A reply may be late or lost, and a browser may repeat a request whose connection broke. So a save also counts as applied
// when the page finds its value in the key.
//
// It uses `route` from router.js, which comes later in the joined script.

/**
 * @typedef {object} Save
 * @property {Uint8Array} key
 * @property {Field} field The editor had this value.
 * @property {Base64} value
 * @property {Int64} revision The transaction compared this revision.
 */

/**
 * Changes a key only if it still has the given revision. The revision "0" stands for a key that does not exist.
 * @param {Uint8Array} key
 * @param {Int64} revision
 * @param {Operation} operation
 * @returns {Promise<{ appliedAt?: Int64, kv?: KeyValue }>} If the key had another revision, `kv` is its newest version.
 */
async function change(key, revision, operation) {
  const { succeeded, header, responses } = await askHome("/v3/kv/txn", {
    compare: [{ key: base64(key), target: "MOD", result: "EQUAL", mod_revision: revision }],
    success: [operation],
    failure: [{ request_range: { key: base64(key) } }],
  });
  return succeeded ? { appliedAt: header.revision } : { kv: responses?.[0].response_range?.kvs?.[0] };
}

/** @param {Edit} edit */
const isInSight = edit => edit === openEdit() && place.view === "keys";

/**
 * Tells the outcome of a change in the key's panel, or else where the user is now.
 * @param {Uint8Array} key
 * @param {string} text
 */
function reportChange(key, text, isRefusal = false) {
  if (needsLogin) return;
  rereadList();

  const isChosen = chosen?.key && chosen.name === shown(key);
  if (!isChosen || place.view !== "keys") showOutcome(key, text, isRefusal);
  else dropOutcome(key);
  if (!isChosen) return;

  sayOfKey(text, isRefusal);
  // Until the key is read again, its buttons would act on the earlier version.
  Object.assign(present(chosen), { keepsNote: true, isRead: false, seenAt: 0 });
  showEditor();
  rereadKey();
  if (!openEdit() && !document.activeElement?.matches("input")) $("key-title").focus();
}

/**
 * Ends an edit whose save was applied. Text that the user typed meanwhile stays in the editor.
 * @param {Edit} edit
 * @param {Int64} revision The save gave the key this revision.
 */
function finishSave(edit, revision) {
  const { key, field } = present(edit.sent);
  const name = shown(key);
  const isOpen = isInSight(edit);
  Object.assign(edit, { sent: undefined, failure: "", begun: field });

  // The user may have typed the name of the next new key already.
  const isRenamed = edit.name && shown(bytesOfField(edit.name)) !== name;
  if (!isRenamed && !(edit.name && edits.has(name) && isChanged(edit))) {
    edits.delete(edit.name ? "" : name);
    if (isChanged(edit)) edits.set(name, Object.assign(edit, { name: undefined, revision }));
    if (isOpen && chosen?.isNew) {
      history.pushState(null, "", linkTo({ key: name }));
      route();
    }
  }
  reportChange(key, `The key was saved.${isChanged(edit) ? " The text that you typed since is not saved yet." : ""}`);
}

/**
 * Finishes the pending save of an edit if a version of the key shows that it was applied.
 * @param {Edit | undefined} edit
 * @param {KeyValue | undefined} kv
 */
function settleSave(edit, kv) {
  if (!edit?.sent || !kv || kv.key !== base64(edit.sent.key)) return false;

  const isApplied = BigInt(kv.mod_revision) > BigInt(edit.sent.revision) && (kv.value ?? "") === edit.sent.value;
  if (isApplied) finishSave(edit, kv.mod_revision);
  return isApplied;
}

/** Looks for the saves that got no reply, also if the user has left their keys. */
function followSaves() {
  for (const edit of edits.values()) {
    if (!edit.sent || edit.isSaving) continue;
    newest(edit.sent.key).then(
      ({ kv }) => settleSave(edit, kv),
      () => {},
    );
  }
}

/**
 * @param {Edit} edit
 * @param {Int64} revision The save replaces this revision of the key, and no other.
 */
async function save(edit, revision) {
  const key = edit.name ? bytesOfField(edit.name) : present(chosen?.key);
  const earlier = edit.sent;
  const sent = { key, field: edit.value, value: base64(bytesOfField(edit.value)), revision };
  const request_put = { key: base64(key), value: sent.value, ignore_lease: revision !== "0" };
  Object.assign(edit, { sent, isSaving: true, failure: "" });
  showEditor();

  const outcome = await change(key, revision, { request_put }).catch(error => ({ error }));
  edit.isSaving = false;

  // A poll may have found the value first, and a change of the user discards all edits.
  if (edit.sent === sent && [...edits.values()].includes(edit)) {
    if ("error" in outcome) {
      if (!isUncertain(outcome.error)) edit.sent = earlier;
      refuseSave(edit, key, changeFailure(outcome.error));
    } else if (outcome.appliedAt) {
      finishSave(edit, outcome.appliedAt);
    } else if (!settleSave(edit, outcome.kv)) {
      // The obstacle may be the user's own earlier save, whose reply was lost.
      edit.sent = earlier;
      if (!settleSave(edit, outcome.kv)) stopAtConflict(edit, key);
    }
  }
  if (chosen) showEditor();
}

/**
 * @param {Edit} edit
 * @param {Uint8Array} key
 * @param {string} failure
 * @param {string} cause Only the report outside the editor has this text.
 */
function refuseSave(edit, key, failure, cause = "") {
  if (needsLogin) return;
  edit.failure = failure;
  if (isInSight(edit)) return;
  showOutcome(key, `${failure} ${cause} ${edit.name ? "New key" : "The editor"} still has your text.`, true);
}

/**
 * @param {Edit} edit
 * @param {Uint8Array} key
 */
function stopAtConflict(edit, key) {
  edit.sent = undefined;
  if (edit.name) return refuseSave(edit, key, "This key already exists. Select it in the list to edit it.");

  // The editor explains the conflict when it has the key's new value.
  refuseSave(edit, key, "The key was not saved.", "Another client changed it.");
  return edit === openEdit() ? rereadKey() : undefined;
}

/**
 * @param {Uint8Array} key
 * @param {Int64} revision The user saw this revision when the page asked to confirm the deletion.
 */
async function deleteKey(key, revision) {
  const turn = sessionTurn;
  const outcome = await change(key, revision, { request_delete_range: { key: base64(key) } }).catch(error => ({ error }));
  if (turn !== sessionTurn) return;

  if ("error" in outcome) reportChange(key, changeFailure(outcome.error), true);
  else if (!outcome.kv) reportChange(key, "The key was deleted.");
  else reportChange(key, "The key was not deleted, because another client changed it. Review its new value first.", true);
  if (!("error" in outcome && isUncertain(outcome.error))) return;

  const now = await newest(key).catch(() => undefined);
  if (now && !now.kv && turn === sessionTurn) reportChange(key, "The key was deleted.");
}

$("editor").onsubmit = event => {
  event.preventDefault();
  const edit = present(openEdit());
  if (!edit.isSaving) save(edit, edit.revision);
};

$("overwrite").onclick = () => save(present(openEdit()), present(offeredRevision));

$("delete").onclick = () => {
  const { key, kv } = present(chosen);
  $("confirm-yes").onclick = () => {
    $("confirm").close();
    deleteKey(present(key), revisionOf(kv));
  };

  $("confirm-name").replaceChildren(nameCode(present(key)));
  $("confirm").showModal();
  $("confirm-no").focus();
};

$("confirm-no").onclick = () => $("confirm").close();
