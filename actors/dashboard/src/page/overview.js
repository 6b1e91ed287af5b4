// The top of the page: the state of the service.

import { draw } from "./chart.js";
import { row, seconds } from "./past.js";
import { judge, least, most, sum } from "./service.js";
import { age, bytes, count, time } from "./words.js";

const element = (id) => document.getElementById(id);

/** Sets the text only if it changed, so that screen readers do not repeat it. */
function say(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

function tile(id, value, note) {
  say(element(id).querySelector(".value"), value);
  say(element(id).querySelector(".note"), note);
}

/** Draws a chart and its caption. `most` formats the maximum. */
function chart(id, rows, most) {
  const [first] = Object.values(rows);
  const past = `in the last ${age(seconds(first.length))}`;
  const highest = draw(element(id).querySelector(".chart"), rows);
  const text = highest ? `${most(highest)} ${past}` : `none ${past}`;
  element(id).querySelector(".chart").setAttribute("aria-label", text);
  say(element(id).querySelector(".note"), text);
}

function showLoad(nodes, now) {
  const add = (a, b) => a + b;
  for (const [id, field] of [["operations", "operations_per_s"], ["errors", "errors_per_s"]]) {
    say(element(id).querySelector(".value"), count(sum(nodes, field)));
    chart(id, { [id]: row(field, add, now) }, (highest) => `at most ${count(highest)}`);
  }
  // The slowest node's percentile is an upper bound for the whole cluster.
  say(element("median"), time(most(nodes, "latency_median_us")?.latency_median_us));
  say(element("late"), time(most(nodes, "latency_p99_us")?.latency_p99_us));
  const late = row("latency_p99_us", Math.max, now);
  const typical = row("latency_median_us", Math.max, now);
  chart("latency", { late, typical }, (highest) => `99 of 100 within ${time(highest)}`);
}

function showMachines(nodes) {
  const sync = most(nodes, "sync_median_us");
  const longest = most(nodes, "sync_longest_us");
  tile("sync", time(sync?.sync_median_us), longest ? `lately up to ${time(longest.sync_longest_us)}, at node ${longest.node}` : "nothing was written yet");
  const room = least(nodes, "disk_free_bytes");
  tile("room", bytes(room?.disk_free_bytes), room ? `the least, at node ${room.node}` : "not known yet");
  const lag = most(nodes, "behind");
  const none = lag ? "every node is up to date" : "no node reports its lag";
  tile("lag", lag ? count(lag.behind) : "–", lag?.behind > 0 ? `entries of the log, at node ${lag.node}` : none);
}

export function show(nodes, health, now) {
  const { level, verdict, reason, led } = judge(nodes, health);
  element("state").className = `panel ${level}`;
  say(element("verdict"), verdict);
  say(element("reason"), reason);
  say(element("leaders"), led);
  document.title = `${verdict} – Quorate`;
  showLoad(nodes, now);
  showMachines(nodes);
}
