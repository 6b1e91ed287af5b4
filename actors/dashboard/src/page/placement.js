// The groups of a sharded store, and what moves between its nodes.

import { ask, byId, html, setText } from "./dom.js";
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
  const head = html("th", { scope: "row" }, `g${group.group}${group.stage === "serving" ? "" : `, ${group.stage}`}`);
  const cell = ([title, className, value]) => html("td", { class: className, "data-column": title }, value(group));
  return html("tr", {}, head, COLUMNS.map(cell));
}

function moveItem({ what, why, bytes_left }) {
  return html("li", {}, `${what}, since ${why}${bytes_left > 0 ? ` (${bytes(bytes_left)} left)` : ""}`);
}

function familyItem(family) {
  const place = family.group === null ? "" : ` in g${family.group} (${count(family.keys)} keys, ${bytes(family.bytes)})`;
  return html("li", {}, html("code", {}, family.patterns.join(" ")), `: ${family.state}${place}, since ${family.why}`);
}

function hotKeyItem({ key, requests_per_s }) {
  return html("li", {}, html("code", {}, key), `: ${count(requests_per_s)} commands/s`);
}

function showList(id, items) {
  byId(id).replaceChildren(...items);
  byId(id).parentElement.hidden = items.length === 0;
}

/** A part of the bar, as wide as the group's share of the shards. */
function share({ group, shards }) {
  const part = html("span", {}, `g${group}`);
  part.style.flexGrow = shards;
  return part;
}

function show(placement) {
  shown = placement;
  byId("placement").hidden = !placement;
  byId("unsharded").hidden = Boolean(placement);
  if (!placement) return;
  setText(byId("moving"), summary(placement));
  setText(byId("pause"), placement.paused ? "Resume" : "Pause");
  byId("moves").replaceChildren(...placement.moves.map(moveItem));
  byId("shares").replaceChildren(...placement.groups.map(share));
  byId("groups").replaceChildren(...placement.groups.map(groupRow));
  showList("families", placement.families.map(familyItem));
  showList("hot-keys", placement.hot_keys.map(hotKeyItem));
}

export async function refresh() {
  show(await ask("/debug/placement"));
}

byId("pause").addEventListener("click", () =>
  ask(`/debug/placement?paused=${!shown.paused}`, "POST").then(
    ({ paused }) => show({ ...shown, paused }),
    (error) => setText(byId("moving"), `That failed: ${error.message}.`)));
