// The groups of a divided store, and what moves between its nodes.

import { age, bytes, count } from "./words.js";

const COLUMNS = [
  ["Nodes", "", (group) => group.nodes.join(", ")],
  ["Leader", "", (group) => (group.leader === null ? "nobody" : `node ${group.leader}`)],
  ["Shards", "number", (group) => count(group.shards)],
  ["Bytes", "number", (group) => bytes(group.bytes)],
  ["Commands/s", "number", (group) => count(group.requests_per_s)],
];

let shown = null;

function summary({ settled, paused, bytes_left, seconds_left }) {
  const time = seconds_left === null ? "" : `, about ${age(seconds_left)}`;
  const moving = bytes_left > 0 ? `${bytes(bytes_left)} left to copy${time}.` : "The groups are changing.";
  return `${settled ? "Nothing moves." : moving}${paused ? " Further moves are paused." : ""}`;
}

function groupRow(group) {
  const row = document.createElement("tr");
  const head = document.createElement("th");
  head.scope = "row";
  head.textContent = `g${group.group}${group.stage === "serving" ? "" : `, ${group.stage}`}`;
  row.append(head);
  for (const [title, className, value] of COLUMNS) {
    const cell = Object.assign(row.insertCell(), { className, textContent: value(group) });
    cell.dataset.column = title;
  }
  return row;
}

function moveItem({ what, why, bytes_left }) {
  const left = bytes_left > 0 ? ` (${bytes(bytes_left)} left)` : "";
  return Object.assign(document.createElement("li"), { textContent: `${what}, since ${why}${left}` });
}

export function show(placement) {
  shown = placement;
  document.getElementById("placement").hidden = !placement;
  if (!placement) return;
  document.getElementById("moving").textContent = summary(placement);
  document.getElementById("pause").textContent = placement.paused ? "Resume" : "Pause";
  document.getElementById("moves").replaceChildren(...placement.moves.map(moveItem));
  document.getElementById("groups").replaceChildren(...placement.groups.map(groupRow));
}

export function isPaused() {
  return shown.paused;
}

export function showPaused(paused) {
  show({ ...shown, paused });
}

export function showError(error) {
  document.getElementById("moving").textContent = `That failed: ${error.message}.`;
}
