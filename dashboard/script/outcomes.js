// This file reports the outcome of a change after the user has left the key, in a box that is always in sight.

const OUTCOMES_MAX = 5;

/**
 * Removes what the box says about a key, because a later outcome replaces it.
 * @param {Uint8Array} key
 */
function dropOutcome(key) {
  $("outcome-list").querySelector(`[data-key="${base64(key)}"]`)?.remove();
  $("outcomes").hidden = !$("outcome-list").hasChildNodes();
}

/**
 * @param {Uint8Array} key
 * @param {string} text
 * @param {boolean} isRefusal
 */
function showOutcome(key, text, isRefusal) {
  const link = element("a", { className: "bytes", href: linkToKey(shown(key)) }, shortened(key));
  dropOutcome(key);
  $("outcome-list").prepend(element("p", { className: isRefusal ? "refusal" : "", "data-key": base64(key) }, link, `: ${text}`));
  $("outcome-list").children.item(OUTCOMES_MAX)?.remove();
  $("outcomes").hidden = false;
}

function closeOutcomes() {
  $("outcome-list").replaceChildren();
  $("outcomes").hidden = true;
}

$("outcomes-close").onclick = closeOutcomes;
