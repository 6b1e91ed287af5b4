// The logs of one group's replicas side by side, slot by slot.

import { ask, byId, html, rebuild, setText } from "./dom.js";
import { bytes, count } from "./words.js";

const SLOTS = 16;

/** What a replica holds in a slot, also before or after the slots that it reports. */
function slotOf(log, number) {
  const slot = log.slots.find(({ slot }) => slot === number);
  if (slot) return slot;
  if (number < log.first) return { state: "snapshot" };
  if (number <= log.committed) return { state: "committed" };
  return { state: number < log.slots[0]?.slot ? "accepted" : "missing" };
}

function cell({ log }, number) {
  if (!log) return html("td");
  const { state, epoch, bytes: size } = slotOf(log, number);
  const more = [epoch, size > 0 && bytes(size)].filter(Boolean).join(", ");
  return html("td", {}, html("span", { class: `slot ${state}` }, state === "snapshot" ? "in a snapshot" : state, " ", html("small", {}, more)));
}

function head({ node, log, lag, members, fetched }) {
  const role = members && !members.voter ? "learner" : log?.role;
  const notes = [
    log ? `${role}, ${log.epoch}` : "starting",
    lag > 0 ? `${count(lag)} behind` : "up to date",
    fetched && `fetches a snapshot: ${bytes(fetched[0])} of ${bytes(fetched[1])}`,
  ];
  return html("th", { scope: "col", class: role }, html("b", {}, members?.me ?? `n${node}`), notes.filter(Boolean).map((note) => html("small", {}, note)));
}

function summary(replicas, nodes) {
  const { members, shards } = replicas.reduce((best, one) => (one.applied > best.applied ? one : best));
  const move = ({ shard, phase, other }) => `Shard ${shard} ${phase === "awaited" ? "comes from" : "goes to"} g${other}.`;
  return [
    members && `Voters: ${members.voters.join(", ")}.`,
    members?.learners.length > 0 && `Learners: ${members.learners.join(", ")}.`,
    ...(shards?.moving.slice(0, 4).map(move) ?? []),
    ...nodes.map(({ error }) => error && `${error}.`),
  ].filter(Boolean).join(" ");
}

export async function refresh() {
  const { nodes } = await ask("/debug/v1/groups");
  const all = nodes.flatMap(({ node, replicas = [] }) => replicas.map((replica) => ({ ...replica, node })));
  const groups = [...new Set(all.map(({ group }) => group))].sort((one, other) => (one || Infinity) - (other || Infinity));
  if (groups.length === 0) return setText(byId("members"), nodes.map(({ error }) => `${error}.`).join(" "));
  const choice = byId("group");
  const option = (group) => html("option", { value: group, selected: choice.value === `${group}` }, group ? `g${group}` : "shardmaster");
  rebuild(choice, groups, () => groups.map(option));
  const replicas = all.filter(({ group }) => `${group}` === choice.value);
  const last = Math.max(...replicas.map(({ log }) => log?.slots.at(-1)?.slot ?? log?.committed ?? 0));
  const slots = Array.from({ length: Math.min(SLOTS, last) }, (_, back) => last - back);
  const row = (slot) => html("tr", {}, html("th", { scope: "row", class: "number" }, count(slot)), replicas.map((replica) => cell(replica, slot)));
  setText(byId("members"), summary(replicas, nodes));
  byId("logs").replaceChildren(
    html("thead", {}, html("tr", {}, html("th", { scope: "col", class: "number" }, "Slot"), replicas.map(head))),
    html("tbody", {}, slots.map(row)));
}

byId("group").addEventListener("change", () => refresh().catch(() => {}));
