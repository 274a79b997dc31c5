// This file converts keys and values between bytes, base64 and the text that users read and type.

/** A value may contain these control characters, and still counts as text. */
const LINE_CHARACTERS = "\n\t";

/** In the notation for bytes, this stands for one byte. */
const ESCAPE = /\\x[0-9a-f]{2}/i;

/**
 * These characters are invisible. Joiners, marks of direction and tags are an exception after a character that is not
 * ASCII or before an Arabic letter, because emoji and scripts such as Persian are written with them.
 */
const INVISIBLE = /(?!(?<=\P{ASCII})[\u200c-\u200f\u061c\u{e0020}-\u{e007f}]|[\u200c-\u200f]\p{sc=Arabic})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** @param {Base64 | undefined} text */
const bytesOf = text => Uint8Array.from(atob(text || ""), c => c.charCodeAt(0));

/** @param {Uint8Array} bytes */
const base64 = bytes => btoa(Array.from(bytes, b => String.fromCharCode(b)).join(""));

/** @param {string} text */
const utf8 = text => new TextEncoder().encode(text);

/** @param {Iterable<number>} bytes */
const escaped = bytes => Array.from(bytes, b => `\\x${b.toString(16).padStart(2, "0")}`).join("");

/**
 * Returns the text of the bytes, or undefined if they are not UTF-8.
 * @param {Uint8Array} bytes
 */
function decoded(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}

/**
 * Returns the text of the bytes, or undefined if they are not UTF-8 or have an invisible character.
 * @param {Uint8Array} bytes
 * @param {string} kept These invisible characters are allowed.
 */
function textOf(bytes, kept = "") {
  const text = decoded(bytes);
  return text?.match(INVISIBLE)?.some(c => !kept.includes(c)) ? undefined : text;
}

/**
 * Returns text that `typed` turns back into the same bytes. Invisible characters and invalid UTF-8 appear as \xNN.
 * @param {Uint8Array} bytes
 * @param {string} kept These invisible characters are not escaped.
 */
function shown(bytes, kept = "") {
  const text = decoded(bytes);
  if (text !== undefined) {
    return text
      .replace(/\\(?=x[0-9a-f]{2})/gi, "\\x5c")
      .replace(INVISIBLE, c => (kept.includes(c) ? c : escaped(utf8(c))));
  }

  return Array.from(bytes, b => {
    const c = String.fromCharCode(b);
    return kept.includes(c) || (b > 31 && b < 127 && c !== "\\") ? c : escaped([b]);
  }).join("");
}

/**
 * Returns text as it is, and other bytes as `shown` does. The result is for reading, because it does not say which it is.
 * @param {Uint8Array} bytes
 */
const legible = (bytes, kept = "") => textOf(bytes, kept) ?? shown(bytes, kept);

/** @param {Uint8Array} bytes */
const shownValue = bytes => legible(bytes, LINE_CHARACTERS);

/**
 * Returns the bytes of a text in which each \xNN stands for one byte.
 * @param {string} text
 */
function typed(text) {
  const parts = text
    .split(/((?:\\x[0-9a-f]{2})+)/i)
    .map((part, at) =>
      at % 2 ? Uint8Array.from(part.slice(2).split(/\\x/i), code => parseInt(code, 16)) : utf8(part),
    );

  const all = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let end = 0;
  for (const part of parts) {
    all.set(part, end);
    end += part.length;
  }
  return all;
}

/** @type {(bytes: Uint8Array, prefix: Uint8Array) => boolean} */
const startsWith = (bytes, prefix) => prefix.every((byte, at) => bytes[at] === byte);

/**
 * Returns the first key after all keys with this prefix. The key "\0" stands for the end of all keys.
 * @param {Uint8Array} prefix
 */
function prefixEnd(prefix) {
  const end = Array.from(prefix);
  while (end.length && end[end.length - 1] === 255) end.pop();
  if (!end.length) return Uint8Array.of(0);

  end[end.length - 1]++;
  return Uint8Array.from(end);
}
