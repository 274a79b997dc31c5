// This file implements the dialog that shows the difference between two versions of a key.

/** The dialog shows this many unchanged lines around a change. */
const CONTEXT_LINES = 3;
/** Within a changed line, it shows this many unchanged characters around the change. */
const CONTEXT_CHARACTERS = 200;
const DIFF_ROWS_MAX = 2000;

/**
 * Returns the lines of two versions. JSON is indented, unless that would hide a change of white space.
 * @param {KeyVersion[]} pair
 */
function linesOfVersions(pair) {
  const values = pair.map(({ value }) => bytesOf(value));
  const isJson = pair.every(({ deleted }, at) => deleted || parsedJson(values[at]));
  const texts = isJson ? values.map(readable) : [];
  const chosenTexts = texts[0] === texts[1] ? values.map(shownValue) : texts;
  return chosenTexts.map((text, at) => (pair[at].deleted ? [] : text.split("\n")));
}

/**
 * Returns the text of a line, with a mark on the part that differs from its counterpart.
 * @param {string} text
 * @param {string} counterpart
 * @returns {Content[]}
 */
function markedLine(text, counterpart) {
  const characters = [...text];
  const { start, end } = commonEnds(characters, [...counterpart]);
  const stop = characters.length - end;
  /** @type {(from: number, to: number) => string} */
  const part = (from, to) => characters.slice(Math.max(0, from), to).join("");

  return [
    (start > CONTEXT_CHARACTERS ? "…" : "") + part(start - CONTEXT_CHARACTERS, start),
    element("mark", {}, part(start, stop)),
    part(stop, stop + CONTEXT_CHARACTERS) + (end > CONTEXT_CHARACTERS ? "…" : ""),
  ];
}

/**
 * Returns the line that replaces a single line, or that this single line replaces.
 * @param {DiffLine[]} lines
 * @param {number} at
 */
function counterpartOf(lines, at) {
  const first = lines[at].kind === "removed" ? at : at - 1;
  const kinds = [-1, 0, 1, 2].map(offset => lines[first + offset]?.kind ?? "same");
  return kinds.join() === "same,removed,added,same" ? lines[first === at ? at + 1 : first] : undefined;
}

/** @param {DiffLine[]} lines */
function diffRows(lines) {
  /** @param {string} text */
  const gap = text => element("div", { className: "gap" }, text);
  /** @param {number} at */
  const isNearChange = at =>
    lines.slice(Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1).some(({ kind }) => kind !== "same");

  const rows = [];
  let skipped = 0;
  for (const [at, { kind, text }] of lines.entries()) {
    if (!isNearChange(at)) {
      skipped++;
      continue;
    }
    if (rows.length >= DIFF_ROWS_MAX) return [...rows, gap("Further changes are not shown.")];
    if (skipped) rows.push(gap(counted(skipped, "unchanged line")));
    skipped = 0;

    const counterpart = counterpartOf(lines, at);
    const name = /** @type {const} */ ({ same: "div", removed: "del", added: "ins" })[kind];
    rows.push(element(name, {}, ...(counterpart ? markedLine(text, counterpart.text) : [text])));
  }
  return skipped ? [...rows, gap(counted(skipped, "unchanged line"))] : rows;
}

/** @param {KeyVersion[]} versions */
function showDiff(versions) {
  const [before, after] = linesOfVersions([$("diff-from"), $("diff-to")].map(field => versions[field.selectedIndex]));
  const lines = diffLines(before, after);
  const [removed, added] = ["removed", "added"].map(kind => lines.filter(line => line.kind === kind).length);

  say(
    "diff-summary",
    removed || added ? `${counted(removed, "line")} removed, ${count(added)} added` : "The values are identical.",
  );
  $("diff-lines").hidden = !removed && !added;
  $("diff-lines").replaceChildren(...diffRows(lines));
}

/**
 * Opens the dialog with the difference between one version and the newest.
 * @param {Uint8Array} key
 * @param {KeyVersion[]} versions The newest version comes first.
 * @param {number} from
 */
function openDiff(key, versions, from) {
  /** @param {KeyVersion} version */
  const option = ({ revision, deleted, unix_s }) =>
    element(
      "option",
      {},
      [`Revision ${revision}`, deleted && "deleted", unix_s && timeText(unix_s)].filter(Boolean).join(", "),
    );
  for (const field of [$("diff-from"), $("diff-to")]) {
    field.replaceChildren(...versions.map(option));
    field.onchange = () => showDiff(versions);
  }
  $("diff-from").selectedIndex = from;

  say("diff-name", shortened(key));
  showDiff(versions);
  $("diff").showModal();
}

function closeDiff() {
  $("diff").close();
  for (const id of ["name", "from", "to", "summary", "lines"]) $(`diff-${id}`).replaceChildren();
}

$("diff-close").onclick = $("diff").oncancel = closeDiff;
