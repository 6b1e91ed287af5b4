// The table of the nodes.

import { age, bytes, count, time } from "./words.js";

function state(node) {
  if (!node.reachable) return ["bad", "does not answer"];
  if (node.groups.length === 0) return ["warning", "no replica answers"];
  if (node.groups.some((group) => !group.majority)) return ["warning", "reaches no majority"];
  if (node.groups.some((group) => !group.ready)) return ["warning", "recovers"];
  return ["good", "answers"];
}

/** The leader of each group, according to this node. */
function leaders(node) {
  const groups = node.groups ?? [];
  const name = (group) => (group.leader === null ? "nobody" : `node ${group.leader}`);
  if (groups.length < 2) return groups.map(name).join("") || "–";
  return groups.map((group) => `g${group.group}: ${name(group)}`).join(", ");
}

const COLUMNS = [
  ["State", null],
  ["Leader", leaders],
  ["Commands/s", (node) => count(node.operations_per_s)],
  ["Errors/s", (node) => count(node.errors_per_s)],
  ["Median", (node) => time(node.latency_median_us)],
  ["99 %", (node) => time(node.latency_p99_us)],
  ["Sync", (node) => time(node.sync_median_us)],
  ["Free disk", (node) => bytes(node.disk_free_bytes)],
  ["Memory", (node) => bytes(node.memory_bytes)],
  ["Behind", (node) => count(node.behind)],
  ["Runs for", (node) => age(node.uptime_s)],
  ["Version", (node) => node.version ?? "–"],
];
const TEXTS = ["State", "Leader", "Version"];

const rows = new Map();

function addColumns() {
  const titles = ["Node", ...COLUMNS.map(([title]) => title)];
  for (const title of titles) {
    const th = document.createElement("th");
    th.scope = "col";
    th.textContent = title;
    if (!TEXTS.includes(title) && title !== "Node") th.className = "number";
    document.getElementById("nodes-columns").append(th);
  }
}

function addRow(number) {
  const row = document.createElement("tr");
  const head = document.createElement("th");
  head.scope = "row";
  head.textContent = `Node ${number}`;
  row.append(head);
  for (const [title] of COLUMNS) {
    const cell = row.insertCell();
    if (title !== "State") cell.dataset.column = title;
    if (!TEXTS.includes(title)) cell.className = "number";
  }
  rows.set(number, row);
  return row;
}

export function show(nodes) {
  if (rows.size === 0) addColumns();
  const table = document.getElementById("nodes");
  const numbers = nodes.map((node) => node.node);
  for (const gone of [...rows.keys()].filter((number) => !numbers.includes(number))) {
    rows.get(gone).remove();
    rows.delete(gone);
  }
  nodes.forEach((node, at) => {
    const row = rows.get(node.node) ?? addRow(node.node);
    if (table.children[at] !== row) table.insertBefore(row, table.children[at] ?? null);
    const [level, text] = state(node);
    row.className = level;
    COLUMNS.forEach(([, value], column) => {
      const cell = row.cells[column + 1];
      cell.textContent = value ? value(node) : text;
      if (!value) cell.className = "mark";
    });
  });
}
