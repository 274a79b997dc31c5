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

/**
 * Returns the classes of a name or value. The style marks one that is not text, because a text can contain \xNN, too.
 * @param {Uint8Array} bytes
 */
const classOfBytes = (bytes, kept = "") => (textOf(bytes, kept) === undefined ? "bytes escaped" : "bytes");

/**
 * @param {Uint8Array} name
 * @param {string} href
 * @param {Properties} properties
 */
const nameLink = (name, href, properties = {}) =>
  element("a", { className: classOfBytes(name), href, ...properties }, legible(name));

/**
 * Returns a name for a title. A long name scrolls, so that the buttons near it stay in sight.
 * @param {Uint8Array} name
 */
const nameCode = name => element("code", { className: `${classOfBytes(name)} name` }, legible(name));

/**
 * Returns the start of a value for a row.
 * @param {Uint8Array} value
 */
const valueText = value => bytesText(cut(value), { className: classOfBytes(startOf(value, VALUE_BYTES_MAX), LINE_CHARACTERS) });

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
  const fresh = [...made];
  // With the common end set aside, an added or removed child does not shift the children after it.
  while (old.length && fresh.length && present(old.at(-1)).isEqualNode(present(fresh.at(-1)))) {
    old.pop();
    fresh.pop();
  }
  const end = parent.childNodes[old.length] ?? null;

  for (const node of old.slice(fresh.length)) node.remove();
  fresh.forEach((node, at) => {
    if (at >= old.length) parent.insertBefore(node, end);
    else if (!old[at].isEqualNode(node)) renewChild(old[at], node);
  });
}

/**
 * @param {ChildNode} old
 * @param {Node} made
 */
function renewChild(old, made) {
  if (old instanceof Element && made instanceof Element && old.matches("tr, div") && old.tagName === made.tagName) {
    old.className = made.className;
    renew(old, [...made.childNodes]);
  } else {
    old.replaceWith(made);
  }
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
