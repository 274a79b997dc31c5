// This file finds, creates and updates elements. Text enters the page only as text nodes, never as markup.

/** @typedef {Node | string} Content */
/** @typedef {Record<string, string | number>} Properties */

/**
 * A cell is its content, or a list of contents with the class as its last entry.
 * @typedef {Content | Content[]} Cell
 */

/**
 * @template {string} Id
 * @param {Id} id
 */
const $ = id => /** @type {ElementOf<Id>} */ (document.getElementById(id));

/**
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {Properties} properties An entry becomes an attribute if the element has no property of that name.
 * @param {...Content} children
 */
function element(name, properties = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (key in made) Object.assign(made, { [key]: value });
    else made.setAttribute(key, String(value));
  }
  made.append(...children);
  return made;
}

/**
 * Creates an SVG element.
 * @param {keyof SVGElementTagNameMap} name
 * @param {Properties} attributes
 */
function drawn(name, attributes, text = "") {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, String(value));
  made.textContent = text;
  return made;
}

/**
 * @param {string} text
 * @param {Properties} properties
 */
const bytesText = (text, properties = {}) => element("span", { className: "bytes", ...properties }, text);

/** @param {string} text */
const small = text => element("small", {}, text);

/**
 * Returns a button for a row. Its label names the subject, so a row whose subject changes gets a new button.
 * @param {string} text
 * @param {string} subject
 * @param {() => void} act
 */
function actionButton(text, subject, act) {
  const button = element("button", { "aria-label": `${text} ${subject}` }, text);
  button.onclick = act;
  return button;
}

/** @param {...Cell} cells */
const row = (...cells) =>
  element(
    "tr",
    {},
    ...cells.map(cell => {
      if (!Array.isArray(cell)) return element("td", {}, cell);
      return element("td", { className: String(cell.at(-1)) }, ...cell.slice(0, -1));
    }),
  );

/**
 * Returns the attribute that marks a link as the current one.
 * @param {boolean} isCurrent
 * @returns {Properties}
 */
const current = (isCurrent, value = "true") => (isCurrent ? { "aria-current": value } : {});

/**
 * Replaces only the children that changed, so that the focus and selected text survive.
 * @param {Node & ParentNode} parent
 * @param {Node[]} made
 * @returns {void}
 */
function renew(parent, made) {
  const old = [...parent.childNodes];
  if (old.length !== made.length) return parent.replaceChildren(...made);

  return made.forEach((node, at) => {
    if (old[at].isEqualNode(node)) return;
    if (!["TR", "DIV"].includes(node.nodeName) || old[at].nodeName !== node.nodeName) return old[at].replaceWith(node);

    const kept = /** @type {Element} */ (old[at]);
    kept.className = /** @type {Element} */ (node).className;
    return renew(kept, [...node.childNodes]);
  });
}

/**
 * Sets the rows of a table's body.
 * @param {string} id
 * @param {HTMLTableRowElement[]} rows
 * @param {string} ifNone The table shows this text if there are no rows.
 */
function fill(id, rows, ifNone) {
  // On narrow screens each cell shows the title of its column.
  const head = present($(id).closest("table")?.tHead);
  const labels = [...head.rows[0].cells].map(header => header.textContent);
  for (const { cells } of rows) {
    [...cells].forEach((cell, at) => {
      cell.dataset.label = labels[at];
    });
  }

  renew($(id), rows.length ? rows : [element("tr", {}, element("td", { colSpan: 12, className: "soft" }, ifNone))]);
}

/**
 * Sets an element's text only if it changed, because a screen reader repeats a text that is set again.
 * @param {string} id
 * @param {string} text
 */
function say(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
  if ($(id).matches(".notice")) $(id).hidden = !text;
}

/**
 * Sets the entries of a description list.
 * @param {string} id
 * @param {[name: string, value: Content][]} facts
 */
function showFacts(id, facts) {
  renew(
    $(id),
    facts.map(([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value))),
  );
}

/** @typedef {"good" | "warn" | "bad" | "leader"} Tone */

/**
 * Shows the cluster's state in the page's header and title.
 * @param {string} text
 * @param {Tone} tone
 */
function showState(text, tone) {
  say("state", text);
  $("state").className = `pill ${tone}`;
  document.title = text === "healthy" ? "Quorate" : `${text} - Quorate`;
}
