// This file compares two texts line by line.

/** The table of the comparison has at most this many cells. Beyond that, all lines between the common ends differ. */
const DIFF_CELLS_MAX = 4_000_000;

/** @typedef {{ kind: "same" | "removed" | "added", text: string }} DiffLine */

/**
 * Returns the lengths of the common start and the common end of two sequences. The two parts do not overlap.
 * @param {ArrayLike<string>} one
 * @param {ArrayLike<string>} other
 */
function commonEnds(one, other) {
  const most = Math.min(one.length, other.length);
  let start = 0;
  while (start < most && one[start] === other[start]) start++;
  let end = 0;
  while (start + end < most && one[one.length - 1 - end] === other[other.length - 1 - end]) end++;
  return { start, end };
}

/** @type {(kind: DiffLine["kind"], texts: string[]) => DiffLine[]} */
const linesAs = (kind, texts) => texts.map(text => ({ kind, text }));

/**
 * Aligns two lists of lines by their longest common subsequence.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {DiffLine[]}
 */
function aligned(before, after) {
  const width = after.length + 1;
  const cells = (before.length + 1) * width;
  if (cells > DIFF_CELLS_MAX) return [...linesAs("removed", before), ...linesAs("added", after)];

  // The cell (i, j) holds the number of common lines in before[i..] and after[j..].
  const common = new Uint16Array(cells);
  for (let i = before.length - 1; i >= 0; i--) {
    for (let j = after.length - 1; j >= 0; j--) {
      const at = i * width + j;
      common[at] = before[i] === after[j] ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
    }
  }

  /** @type {DiffLine[]} */
  const lines = [];
  let [i, j] = [0, 0];
  while (i < before.length && j < after.length) {
    if (before[i] === after[j]) {
      lines.push({ kind: "same", text: before[i++] });
      j++;
    } else if (common[(i + 1) * width + j] >= common[i * width + j + 1]) {
      lines.push({ kind: "removed", text: before[i++] });
    } else {
      lines.push({ kind: "added", text: after[j++] });
    }
  }
  return [...lines, ...linesAs("removed", before.slice(i)), ...linesAs("added", after.slice(j))];
}

/**
 * Returns all lines of both texts, in an order in which they can be read as a unified diff.
 * @param {string[]} before
 * @param {string[]} after
 */
function diffLines(before, after) {
  const { start, end } = commonEnds(before, after);
  return [
    ...linesAs("same", before.slice(0, start)),
    ...aligned(before.slice(start, before.length - end), after.slice(start, after.length - end)),
    ...linesAs("same", before.slice(before.length - end)),
  ];
}
