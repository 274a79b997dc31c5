// This file creates, edits and deletes single keys. Each change is a transaction that compares the key's revision.

/** @typedef {Partial<TxnReply> & { failure?: string }} ChangeResult */

/**
 * The user saw this key and revision when the page asked to confirm the deletion.
 * @type {{ name: string, key: Uint8Array, revision: Int64 }}
 */
let doomed;

/**
 * Changes a key only if it still has the given revision. The revision "0" stands for a key that does not exist.
 * @param {Uint8Array} key
 * @param {Int64} revision
 * @param {Operation} operation
 */
function change(key, revision, operation) {
  return askHome("/v3/kv/txn", {
    compare: [{ key: base64(key), target: "MOD", result: "EQUAL", mod_revision: revision }],
    success: [operation],
    failure: [{ request_range: { key: base64(key) } }],
  });
}

function endEdit() {
  edits.delete(present(chosen).name);
  $("editor-name").value = "";
  isNew = false;
}

$("edit").onclick = () => {
  beginEdit(present(chosen).value);
  $("editor-value").focus();
};

$("editor-value").oninput = () => {
  present(edits.get(present(chosen).name)).text = $("editor-value").value;
};

$("new-key").onclick = () => {
  isNew = true;
  openKey();
  if (!edits.has("")) beginEdit(undefined);

  $("editor-name").value ||= place.prefix;
  showPanel();
  $("editor-name").focus();
};

$("cancel").onclick = async () => {
  const wasNew = isNew;
  endEdit();
  if (wasNew) await openKey();
  else showKey("");
  ($("key-actions").hidden ? $("new-key") : $("edit")).focus();
};

$("editor").onsubmit = async event => {
  event.preventDefault();
  const mine = present(chosen);
  const edit = present(edits.get(mine.name));
  const wasNew = isNew;
  const key = wasNew ? typed($("editor-name").value) : present(mine.key);
  const value = edit.isEscaped ? typed(edit.text) : utf8(edit.text);
  const put = { key: base64(key), value: base64(value), ignore_lease: edit.revision !== "0" };

  $("save").disabled = true;
  /** @type {ChangeResult} */
  const answer = await change(key, edit.revision, { request_put: put }).catch(error => ({
    failure: changeFailure(error),
  }));
  $("save").disabled = false;
  if (chosen !== mine) return;

  if (answer.failure) {
    showKey(answer.failure, true);
  } else if (answer.succeeded) {
    endEdit();
    browse();
    if (wasNew && shown(key) !== place.key) go({ key: shown(key) });
    else openKey("The key was saved.");
    $("key-title").focus();
  } else if (wasNew) {
    showKey("This key already exists. Select it in the list to edit it.", true);
  } else {
    conflict(present(answer.responses)[0].response_range?.kvs?.[0]);
  }
};

$("delete").onclick = () => {
  const { name, key, kv } = present(chosen);
  doomed = { name, key: present(key), revision: present(kv).mod_revision };

  $("confirm-name").textContent = name;
  $("confirm").showModal();
  $("confirm-no").focus();
};

$("confirm-no").onclick = () => $("confirm").close();

$("confirm-yes").onclick = async () => {
  $("confirm").close();
  const { name, key, revision } = doomed;
  /** @type {ChangeResult} */
  const answer = await change(key, revision, { request_delete_range: { key: base64(key) } }).catch(error => ({
    failure: changeFailure(error),
  }));
  if (needsLogin) return;

  browse();
  if (chosen?.name !== name) return;

  $("key-title").focus();
  if (answer.failure) showKey(answer.failure, true);
  else {
    const refusal = "The key was not deleted, because another client changed it. Review its new value first.";
    openKey(answer.succeeded ? "The key was deleted." : refusal);
  }
};

window.onbeforeunload = event => {
  if ([...edits.values()].some(edit => edit.text !== edit.begun)) event.preventDefault();
};
