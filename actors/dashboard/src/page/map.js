// The nodes and their links as a picture, and their faults.

import { byId, html, rebuild, svg } from "./dom.js";
import { faultButton } from "./faults.js";
import { count } from "./words.js";

const SIZE = 400;
const RADIUS = 140;
// Rates are averages over about this time.
const AVERAGED_MS = 1000;

/** The counts of messages at recent times. */
const samples = [];

/** Each pair of nodes, with the worse of what its two ends say. */
function links(nodes) {
  const end = (one, other) => one.links?.find(({ to }) => to === other.node);
  return nodes.flatMap((one, place) => nodes.slice(place + 1).map((other) => {
    const ends = [end(one, other), end(other, one)].filter(Boolean);
    const state = ["cut", "down", "up"].find((state) => ends.some((end) => end.state === state)) ?? "unknown";
    return { one: one.node, other: other.node, state, sent: ends.length === 2 ? ends[0].sent + ends[1].sent : null };
  }));
}

export const cutLinks = (nodes) => links(nodes).filter(({ state }) => state === "cut");

function condition({ error, frozen, stuck }, isDeaf) {
  if (error) return isDeaf ? "unknown" : "no answer";
  return frozen ? "frozen" : stuck.length > 0 ? "stuck" : "up";
}

function draw(nodes, links, rateOf) {
  const place = (number) => {
    const angle = (2 * Math.PI * nodes.findIndex(({ node }) => node === number)) / nodes.length;
    return [SIZE / 2 + RADIUS * Math.sin(angle), SIZE / 2 - RADIUS * Math.cos(angle)];
  };
  const line = (link) => {
    const [[x1, y1], [x2, y2]] = [place(link.one), place(link.other)];
    const label = link.state === "up" ? nodes.length < 5 && rateOf(link) : link.state;
    const text = label && svg("text", { x: (x1 + x2) / 2, y: (y1 + y2) / 2 + 4 }, label);
    return svg("g", { class: `link ${link.state}` }, svg("line", { x1, y1, x2, y2 }), text);
  };
  const circle = (node) => {
    const [x, y] = place(node.node);
    return svg("g", { class: `machine ${["up", "unknown"].includes(node.state) ? node.state : "down"}` },
      svg("circle", { cx: x, cy: y, r: 40 }),
      svg("text", { x, y: y - 1, class: "name" }, `n${node.node}`),
      svg("text", { x, y: y + 16 }, node.state));
  };
  const lowest = Math.max(...nodes.map(({ node }) => place(node)[1]));
  byId("map").setAttribute("viewBox", `0 0 ${SIZE} ${lowest + 60}`);
  byId("map").replaceChildren(...links.map(line), ...nodes.map(circle));
}

const row = (name, state, buttons) =>
  html("li", {}, html("span", {}, html("b", {}, name), " ", html("span", { class: !["up", "unknown"].includes(state) && "stuck" }, state)), html("span", {}, buttons));

function nodeRow([node, state]) {
  const fault = (text, name, path) => faultButton(text, name, `${path}?node=${node}&ms=5000`);
  return row(`n${node}`, state, [
    fault("Freeze", `Freeze n${node}`, "freeze"),
    fault("Kill", `Kill n${node}`, "kill"),
    fault("Wipe disk", `Wipe the disk of n${node}`, "wipe"),
  ]);
}

function linkRow([one, other, state]) {
  const [text, path] = state === "cut" ? ["Heal", "heal"] : ["Cut", "cut"];
  return row(`n${one} – n${other}`, state, faultButton(text, `${text} n${one} – n${other}`, `${path}?node=${one}&to=${other}`));
}

export function show({ node: me, nodes: answers }) {
  // A node that stands still cannot hear the others.
  const isDeaf = condition(answers.find(({ node }) => node === me)) !== "up";
  const nodes = answers.map((answer) => ({ ...answer, state: condition(answer, isDeaf) }));
  const [now, all] = [performance.now(), links(nodes)];
  samples.push({ at: now, links: all });
  while (samples.length > 2 && now - samples[1].at > AVERAGED_MS) samples.shift();
  draw(nodes, all, ({ one, other, sent }) => {
    const former = samples[0].links.find((link) => link.one === one && link.other === other)?.sent ?? null;
    const isKnown = former !== null && sent >= former && now > samples[0].at;
    return isKnown && `${count(((sent - former) * 1000) / (now - samples[0].at))} messages/s`;
  });
  const states = nodes.map((node) => [node.node, node.state]);
  rebuild(byId("map-nodes"), states, () => states.map(nodeRow));
  const linkStates = all.map(({ one, other, state }) => [one, other, state]);
  rebuild(byId("map-links"), linkStates, () => linkStates.map(linkRow));
}
