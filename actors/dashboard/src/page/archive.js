// The moments that the store's archive can restore.

import { byId, setText } from "./dom.js";
import { age } from "./words.js";

/**
 * @typedef {object} Status
 * @property {keyof typeof STATES} state
 * @property {number | null} oldest_ms
 * @property {number | null} newest_ms
 * @property {number} now_ms
 * @property {{ oldest_ms: number, newest_ms: number }[]} spans
 * @property {string[]} problems
 */

const STATES = { off: "none", starting: "starting", running: "up to date", behind: "behind" };

/** @param {Status} status */
function note({ state, oldest_ms, newest_ms, now_ms, spans, problems }) {
  if (state === "off") return "quorate archive start begins one";
  const ago = (/** @type {number} */ ms) => age(Math.max(0, now_ms - ms) / 1000);
  const isEmpty = oldest_ms === null || newest_ms === null;
  const moments = isEmpty ? "no moment can be restored yet" : `restores from ${ago(oldest_ms)} to ${ago(newest_ms)} ago`;
  const count = spans.filter((span, i) => span.oldest_ms > (spans[i - 1]?.newest_ms ?? Infinity) + 1).length;
  const gaps = count > 0 ? [count === 1 ? "1 gap" : `${count} gaps`] : [];
  return [moments, ...gaps, ...problems.slice(0, 1)].join("; ");
}

/** @param {Status} status */
export function show(status) {
  setText(byId("archive-state"), STATES[status.state]);
  setText(byId("archive-note"), note(status));
}
