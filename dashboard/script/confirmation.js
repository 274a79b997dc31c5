// This file implements the dialog that lists the keys that an action will delete, and asks the user to confirm.
//
// It uses `askLogin` from login.js, which comes later in the joined script, because the user's token can expire.

/** The dialog names at most this many keys. */
const NAMED_KEYS_MAX = 8;
/** After a conflict, the button that overwrites or deletes is disabled for this long. */
const READ_MS = 1000;

/**
 * A removal describes what an action would delete now.
 * @typedef {object} Removal
 * @property {string} summary
 * @property {Base64[]} keys These are the first of the keys.
 * @property {number} total
 * @property {string} button
 * @property {() => Promise<boolean>} [act] This returns false, and deletes nothing, if the keys have changed since they
 *   were read. It is absent if there is nothing to do.
 */

/** Each opening and closing of the dialog increases this number, so that replies for an earlier question are dropped. */
let removalTurn = 0;

/**
 * Explains why a change failed. The page does not repeat a change, because an unanswered change may have happened.
 * @param {unknown} error
 */
function changeFailure(error) {
  if (isLoginRefusal(error)) askLogin();
  return isUncertain(error)
    ? "The member did not confirm the change. It may have been applied, so check the result before you try again."
    : reason(error);
}

/** @param {Removal} removal */
function showRemoval({ summary, keys, total, button }) {
  const names = keys
    .slice(0, NAMED_KEYS_MAX)
    .map(key => element("li", { className: "bytes" }, shortened(bytesOf(key))));
  const rest =
    total > names.length ? [element("li", { className: "soft" }, `and ${count(total - names.length)} more`)] : [];

  say("removal-summary", summary);
  say("removal-yes", button);
  $("removal-keys").replaceChildren(...names, ...rest);
}

/**
 * An action that was sent cannot be cancelled, so the dialog stays open until it has the answer.
 * @param {boolean} isLocked
 */
function lockRemoval(isLocked) {
  $("removal-no").disabled = isLocked;
  // Without this attribute, a second Escape closes a dialog that has refused the first.
  $("removal").setAttribute("closedby", isLocked ? "none" : "closerequest");
}

function closeRemoval() {
  removalTurn++;
  $("removal").close();
  $("removal-yes").disabled = true;
  lockRemoval(false);
  for (const id of ["title", "summary", "keys", "failure"]) $(`removal-${id}`).replaceChildren();
}

/**
 * Opens the dialog. If the keys change before the user confirms, the dialog reads them again and asks again.
 * @param {{ title: Content[], hint: string, button: string }} texts
 * @param {() => Promise<Removal>} read
 */
function confirmRemoval({ title, hint, button }, read) {
  closeRemoval();
  const turn = removalTurn;
  $("removal-title").replaceChildren(...title);
  say("removal-hint", hint);
  showRemoval({ summary: "Reading keys…", keys: [], total: 0, button });
  $("removal").showModal();
  $("removal-no").focus();

  /** @param {() => Promise<boolean>} act */
  const confirm = async act => {
    $("removal-yes").disabled = true;
    lockRemoval(true);
    try {
      const isDone = await act().finally(() => lockRemoval(false));
      if (turn !== removalTurn) return;
      if (isDone) closeRemoval();
      else await offer("Nothing was deleted, because another client changed these keys. Review them and confirm again.");
    } catch (error) {
      const text = changeFailure(error);
      if (turn === removalTurn) say("removal-failure", text);
    }
  };

  const offer = async (conflictNote = "") => {
    try {
      const removal = await read();
      if (turn !== removalTurn) return;
      showRemoval(removal);
      say("removal-failure", conflictNote);

      // The second half of a double click must not confirm keys that the user has not seen.
      if (conflictNote) await delay(READ_MS);
      const { act } = removal;
      if (turn !== removalTurn || !act) return;
      $("removal-yes").onclick = () => confirm(act);
      $("removal-yes").disabled = false;
    } catch (error) {
      if (turn !== removalTurn) return;
      showRemoval({ summary: "", keys: [], total: 0, button });
      say("removal-failure", reason(error));
    }
  };
  offer();
}

$("removal-no").onclick = closeRemoval;
$("removal").oncancel = event => ($("removal-no").disabled ? event.preventDefault() : closeRemoval());
