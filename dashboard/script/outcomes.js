// This file reports the outcome of a change after the user has left the key, in a box that is always in sight.

const OUTCOMES_MAX = 5;

/**
 * @param {Uint8Array} key
 * @param {string} text
 * @param {boolean} isRefusal
 */
function showOutcome(key, text, isRefusal) {
  const link = element("a", { className: "bytes", href: linkToKey(shown(key)) }, shortened(key));
  $("outcome-list").prepend(element("p", { className: isRefusal ? "refusal" : "" }, link, `: ${text}`));
  $("outcome-list").children.item(OUTCOMES_MAX)?.remove();
  $("outcomes").hidden = false;
}

function closeOutcomes() {
  $("outcome-list").replaceChildren();
  $("outcomes").hidden = true;
}

$("outcomes-close").onclick = closeOutcomes;
