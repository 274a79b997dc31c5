// This file shows the results of exports and deletions above the list of keys.
//
// The result of a deletion has the command that undoes it. So it stays until the user closes it, also after a reload.

/** The page keeps the results of this many deletions. */
const DELETIONS_MAX = 20;

/** @typedef {"note" | "refusal" | "progress" | "deletion"} ResultKind */

/** Each new result increases this number, so that an export stops when the user cancels it or logs out. */
let resultTurn = 0;
/** @type {ResultKind} */
let resultKind = "note";

/**
 * The newest deletion comes first.
 * @type {Deletion[]}
 */
let deletions = [];

/** Returns the deletions other than the one that is the current result. */
const earlierDeletions = () => deletions.slice(resultKind === "deletion" ? 1 : 0);

/** @param {string} command */
const commandBoxes = command => (command ? [commandBox(command)] : []);

/** @param {Deletion[]} list */
function keepDeletions(list) {
  deletions = list.slice(0, DELETIONS_MAX);
  saveInTab("quorate-deletions", { user: userName, list: deletions });
}

function showEarlierDeletions() {
  const boxes = earlierDeletions().map(({ text, command }) => element("div", {}, element("p", {}, text), ...commandBoxes(command)));
  $("earlier-list").replaceChildren(...boxes);
  $("earlier").hidden = !boxes.length;
}

/**
 * @param {string} text
 * @param {ResultKind} kind
 */
function showResult(text, command = "", kind = "note") {
  resultTurn++;
  resultKind = kind;
  say("result-text", text);
  $("result-text").className = kind === "refusal" ? "refusal" : "";
  $("result-command").replaceChildren(...commandBoxes(command));
  $("result").hidden = !text;
  showEarlierDeletions();
  if (text) $("result").scrollIntoView({ block: "nearest" });

  // The user must know whether the file was saved before the keys can be deleted, or another export can begin.
  $("export-prefix").disabled = $("delete-prefix").disabled = kind === "progress";
  say("result-close", kind === "progress" ? "Cancel export" : "Close");
}

/** @param {Deletion} deletion */
function addDeletion(deletion) {
  keepDeletions([deletion, ...deletions]);
  showResult(deletion.text, deletion.command, "deletion");
}

/** Shows the deletions that the user made before a reload, or before the login ended. */
function showSavedDeletions() {
  const saved = savedInTab("quorate-deletions");
  if (!saved?.list.length || deletions.length || (saved.user && saved.user !== userName)) return;

  deletions = saved.list;
  showResult(deletions[0].text, deletions[0].command, "deletion");
}

function clearResults() {
  deletions = [];
  showResult("");
}

$("result-close").onclick = () => {
  keepDeletions(earlierDeletions());
  showResult("");
};

$("earlier-close").onclick = () => {
  keepDeletions(resultKind === "deletion" ? deletions.slice(0, 1) : []);
  showEarlierDeletions();
};
