// This file shows commands that the user copies into a terminal.

const COPIED_MS = 1500;

/**
 * Returns a word that a shell passes on as exactly these bytes. They must not contain a zero byte.
 * @param {Uint8Array} bytes
 */
function shellWord(bytes) {
  const text = shown(bytes);
  if (/^[\w@%+:,./-]+$/.test(text)) return text;
  if (text === decoded(bytes)) return `'${text.replaceAll("'", "'\\''")}'`;

  // Invisible characters do not survive a terminal. bash and zsh read \xNN in this kind of quotes.
  const parts = Array.from(bytes, b =>
    /[\w./-]/.test(String.fromCharCode(b)) ? String.fromCharCode(b) : escaped([b]),
  );
  return `$'${parts.join("")}'`;
}

/** Returns the flag that makes a command refuse every other cluster. The user's shell may point at any cluster. */
const onlyCluster = () => `--only-cluster=${clusterName()}`;

/**
 * Returns a command of `quorate ctl` that takes a prefix, or "" if no command line can hold that prefix.
 * @param {string} name
 * @param {Uint8Array} prefix
 * @param {{ flags?: string[], words?: string[] }} rest
 */
function prefixCommand(name, prefix, { flags = [], words = [] }) {
  if (prefix.includes(0)) return "";

  const all = [shellWord(prefix), ...words];
  const options = [...flags, onlyCluster()];
  const isLikeFlag = startsWith(prefix, utf8("-"));
  return ["quorate ctl", name, ...(isLikeFlag ? [...options, "--", ...all] : [...all, ...options])].join(" ");
}

/**
 * Returns a box with a command and a button that copies it.
 * @param {string} command
 */
function commandBox(command) {
  // Each word is a box of its own, so that lines do not break at the hyphens of flags and dates.
  const words = command.split(/( )/).map(word => (word === " " ? word : element("span", {}, word)));
  const code = element("code", {}, ...words);
  const button = element("button", { type: "button" }, "Copy");

  button.onclick = async () => {
    // Browsers offer the clipboard only to pages from https or localhost. Elsewhere the selected text is copied.
    const box = present(button.parentElement?.firstElementChild);
    getSelection()?.selectAllChildren(box);
    const isCopied = await navigator.clipboard?.writeText(box.textContent).then(
      () => true,
      () => false,
    );
    if (!isCopied && !document.execCommand("copy")) return;

    button.textContent = "Copied";
    await delay(COPIED_MS);
    button.textContent = "Copy";
  };
  return element("div", { className: "command" }, code, button);
}
