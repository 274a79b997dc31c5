// This file holds the definitions that all other files share.
//
// crates/server/src/http/dashboard.rs joins the files of this directory into one classic script, so they share one
// scope. This file comes first, so its "use strict" directive applies to all of them. A file uses only earlier files,
// unless its opening comment says otherwise. types.d.ts declares the gateway's replies and is not part of the page.
"use strict";

/** The page asks the members for their state at this interval. */
const INTERVAL_MS = 2000;
/** Data that is older than this does not count as current. */
const STALE_MS = 10_000;

/** @type {(milliseconds: number) => Promise<void>} */
const delay = milliseconds => new Promise(done => setTimeout(done, milliseconds));

/**
 * Tells the type checker that a value is neither null nor undefined. It checks nothing at run time.
 * @template T
 * @param {T} value
 */
const present = value => /** @type {NonNullable<T>} */ (value);

/** @param {unknown} error */
const messageOf = error => (error instanceof Error ? error.message : "");

/** @param {unknown} error */
const isTimeout = error => error instanceof Error && error.name === "TimeoutError";
