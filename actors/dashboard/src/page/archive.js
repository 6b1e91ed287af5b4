// The moments that the store's archive can restore.

import { byId, setText } from "./dom.js";
import { age } from "./words.js";

const STATES = { off: "none", starting: "starting", running: "up to date", behind: "behind" };

function note({ state, oldest_ms, newest_ms, now_ms, spans, problems }) {
  if (state === "off") return "quorate archive start begins one";
  const ago = (ms) => age(Math.max(0, now_ms - ms) / 1000);
  const moments = newest_ms === null ? "no moment can be restored yet" : `restores from ${ago(oldest_ms)} to ${ago(newest_ms)} ago`;
  const gaps = spans.length > 1 ? [spans.length === 2 ? "1 gap" : `${spans.length - 1} gaps`] : [];
  return [moments, ...gaps, ...problems.slice(0, 1)].join("; ");
}

export function show(status) {
  setText(byId("archive").querySelector(".value"), STATES[status.state]);
  setText(byId("archive").querySelector(".note"), note(status));
}
