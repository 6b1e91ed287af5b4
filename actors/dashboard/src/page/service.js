// Derives the state of the service from the nodes' reports.

import { nodes as named } from "./words.js";

/** The nodes' reports, by group number. */
function groups(nodes) {
  const found = new Map();
  for (const node of nodes) {
    for (const group of node.groups ?? []) {
      if (!found.has(group.group)) found.set(group.group, []);
      found.get(group.group).push({ by: node.node, ...group });
    }
  }
  return found;
}

/** The node that reports itself as leader, or else a reachable node that others report as leader. */
function leaderOf(views, answering) {
  const led = views.filter((view) => answering.has(view.leader));
  return (led.find((view) => view.leader === view.by) ?? led[0])?.leader ?? null;
}

function describeLeaders(leaders) {
  if (leaders.size === 0) return "";
  const led = new Map();
  for (const [group, leader] of leaders) {
    if (leader !== null) led.set(leader, [...(led.get(leader) ?? []), group]);
  }
  if (led.size === 0) return "There is no leader: the next command starts an election.";
  if (leaders.size === 1) return `Node ${[...led.keys()][0]} leads.`;
  const each = [...led].sort(([a], [b]) => a - b);
  return each.map(([node, of]) => `Node ${node} leads ${of.map((group) => `g${group}`).join(", ")}.`).join(" ");
}

/** Returns the state of the service: a level, a verdict, its reason, and the leaders. */
export function judge(nodes, health) {
  const answering = new Set(nodes.filter((node) => node.reachable).map((node) => node.node));
  const silent = nodes.filter((node) => !node.reachable).map((node) => node.node);
  const all = groups(nodes);
  const leaders = new Map([...all].map(([group, views]) => [group, leaderOf(views, answering)]));
  const only = (can) => health.groups.find((group) => group.can === can && (group.has_keys || group.group === 0));
  const are = silent.length === 1 ? "does" : "do";
  const start = `Start ${named(silent)} again, or look at the network between the nodes.`;
  const say = (level, verdict, reason) => ({ level, verdict, reason, led: describeLeaders(leaders) });

  if (only("nothing")) {
    const without = silent.length === 0 ? "The nodes do not reach each other." : start;
    return { ...say("bad", "No majority: commands are not answered", without), led: "" };
  }
  if (only("unknown")) {
    return say("bad", "Unknown: commands may not be answered", `g${only("unknown").group} may have no majority, since ${only("unknown").why}.`);
  }
  if (only("read")) {
    return say("bad", "Writes are refused: disks are full", "Delete keys, drain queues, add nodes or enlarge the disks.");
  }
  const full = health.nodes.filter((node) => node.disk_full).map((node) => node.node);
  if (full.length > 0) {
    return say("warning", `Serving, but the disk of ${named(full)} is full`, "Enlarge it, or remove other files from it.");
  }
  if (silent.length > 0) {
    const verdict = `Serving, but ${named(silent)} ${are} not answer`;
    return say("warning", verdict, `A majority is available. ${start}`);
  }
  const begins = nodes.filter((node) => node.groups?.some((group) => !group.ready)).map((node) => node.node);
  if (begins.length > 0) {
    return say("warning", `Serving while ${named(begins)} ${begins.length === 1 ? "recovers" : "recover"}`, "A majority is available.");
  }
  const apart = nodes.filter((node) => node.groups?.some((group) => !group.majority)).map((node) => node.node);
  if (apart.length > 0) {
    return say("warning", `Serving, but ${named(apart)} cannot reach a majority`, "Look at the network between the nodes.");
  }
  return say("good", "Serving", nodes.length === 1 ? "The only node answers." : `All ${nodes.length} nodes answer.`);
}

function worst(nodes, field, isWorse) {
  const known = nodes.filter((node) => typeof node[field] === "number");
  return known.reduce((found, node) => (found && !isWorse(node[field], found[field]) ? found : node), null);
}

export const most = (nodes, field) => worst(nodes, field, (a, b) => a > b);
export const least = (nodes, field) => worst(nodes, field, (a, b) => a < b);

export function sum(nodes, field) {
  const known = nodes.filter((node) => typeof node[field] === "number");
  return known.length === 0 ? null : known.reduce((total, node) => total + node[field], 0);
}
