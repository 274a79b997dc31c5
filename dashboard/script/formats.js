// This file formats IDs, numbers, sizes, times and long values for display.

const VALUE_BYTES_MAX = 4096;
const NAME_BYTES_MAX = 200;

/** @typedef {"rate" | "seconds" | "bytes"} Quantity */

/** @type {Record<Quantity, [factor: number, unit: string][]>} */
const UNITS = {
  rate: [
    [1, ""],
    [1e3, "k"],
    [1e6, "M"],
  ],
  seconds: [
    [1e-6, "µs"],
    [1e-3, "ms"],
    [1, "s"],
  ],
  bytes: [
    [1, "B"],
    [2 ** 10, "KiB"],
    [2 ** 20, "MiB"],
    [2 ** 30, "GiB"],
    [2 ** 40, "TiB"],
  ],
};

/** @param {Int64 | undefined} id */
const hex = id => BigInt(id || 0).toString(16);

/**
 * Returns a lease's ID as `quorate ctl` prints it: with 16 digits, of which a minus sign is one.
 * @param {Int64} id
 */
const leaseText = id => (id.startsWith("-") ? `-${hex(id.slice(1)).padStart(15, "0")}` : hex(id).padStart(16, "0"));

/** @param {Int64 | number | undefined} value */
const count = value => Number(value || 0).toLocaleString("en-US");

/** @type {(number: number, noun: string) => string} */
const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** @type {(size: number, most: number) => string} */
const cutNote = (size, most) => (size > most ? `, the first ${count(most)} shown` : "");

/**
 * Returns the largest unit that does not exceed the value, or else the smallest unit.
 * @param {Quantity} kind
 * @param {number} value
 */
const unitOf = (kind, value) => UNITS[kind].findLast(([factor]) => value >= factor) || UNITS[kind][0];

/**
 * @param {Quantity} kind
 * @param {number | undefined} value
 */
function amount(kind, value) {
  if (value === undefined) return "-";

  const [factor, unit] = unitOf(kind, value);
  const figure = value / factor;
  return `${figure.toFixed(figure >= 100 || (kind === "bytes" && Number.isInteger(figure)) ? 0 : 1)} ${unit}`.trim();
}

/** @param {number} bytes */
const size = bytes => amount("bytes", Number(bytes || 0));

/** @param {number} seconds */
function duration(seconds) {
  const [days, hours, minutes] = [seconds / 86400, (seconds / 3600) % 24, (seconds / 60) % 60].map(Math.floor);
  return days
    ? `${days} d ${hours} h`
    : hours
      ? `${hours} h ${minutes} min`
      : minutes
        ? `${minutes} min`
        : `${Math.max(0, Math.floor(seconds))} s`;
}

/** @param {Date} date */
const clock = date => date.toLocaleTimeString("en-GB");

/**
 * Returns a time of day, with its date unless that is today.
 * @param {Int64 | undefined} unixSeconds
 */
function timeText(unixSeconds) {
  const date = new Date(Number(unixSeconds) * 1000);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? clock(date) : `${date.toLocaleDateString("sv-SE")} ${clock(date)}`;
}

/**
 * Returns a name that a client chose, with its invisible characters escaped.
 * @param {string | undefined} name
 */
const plain = name => legible(utf8(name || ""));

/**
 * Returns at most this many bytes. The cut splits no character, or all other characters would appear as \xNN.
 * @param {Uint8Array} bytes
 * @param {number} most
 */
function startOf(bytes, most) {
  let end = most;
  while (end > most - 3 && bytes[end] >> 6 === 2) end--;
  return bytes.slice(0, end);
}

/**
 * Returns the start of a value as text, followed by the value's size if the rest is left out.
 * @param {Uint8Array} bytes
 */
const cut = bytes =>
  shownValue(startOf(bytes, VALUE_BYTES_MAX)) + (bytes.length > VALUE_BYTES_MAX ? ` … ${size(bytes.length)} in total` : "");

/**
 * Returns the start of a name, address or proposal as text.
 * @param {Uint8Array} bytes
 */
const shortened = bytes => legible(startOf(bytes, NAME_BYTES_MAX)) + (bytes.length > NAME_BYTES_MAX ? "…" : "");

/** @type {(one: string, other: string) => number} */
const byText = (one, other) => Number(one > other) - Number(one < other);
