// A space-time diagram: a lifeline for each actor, a row for each step, and an arrow from each cause. Time runs down.

import { isAnswer, nodeOf, roleOf } from "./causes.js";
import { html, svg } from "./dom.js";
import { time } from "./words.js";

// The order in which a write meets them.
const ROLES = ["gateway", "clerk", "kvserver", "rsm", "proposer", "raft", "acceptor", "learner", "journal"];
// With more actors, or in a narrow window, a node has one lifeline.
const LANES_MAX = 22;
const WIDE_FROM = 900;
// The simulator numbers its clients from here.
const CLIENTS_FROM = 1000;

const number = (node) => Number(node.slice(1));
export const title = (actor) => actor.replace(/^n(\d+)/, (node, digits) => (digits >= CLIENTS_FROM ? `c${digits - CLIENTS_FROM}` : node));
const rank = (actor) => (ROLES.includes(roleOf(actor)) ? ROLES.indexOf(roleOf(actor)) : ROLES.length);

/** The lifelines of these actors, with the position of each, and of each node. */
function layOut(actors, isWide) {
  const byActor = isWide && new Set(actors).size <= LANES_MAX;
  const lane = (actor) => (byActor ? actor : nodeOf(actor));
  const order = (one, other) => number(nodeOf(one)) - number(nodeOf(other)) || rank(one) - rank(other) || one.localeCompare(other);
  const lanes = [...new Set(actors.map(lane))].sort(order);
  const spacing = byActor ? 26 : Math.min(isWide ? 64 : 34, (isWide ? 480 : 150) / lanes.length);
  const [places, nodes] = [new Map(), new Map()];
  let right = 4;
  for (const lane of lanes) {
    if (byActor && nodes.size > 0 && !nodes.has(nodeOf(lane))) right += 14;
    nodes.set(nodeOf(lane), [nodes.get(nodeOf(lane))?.[0] ?? right, right + spacing]);
    places.set(lane, right + spacing / 2);
    right += spacing;
  }
  return { byActor, places, nodes, width: right + 4, x: (actor) => places.get(lane(actor)) };
}

function lifelines({ byActor, places, nodes }, top, bottom) {
  const box = ([node, [left, right]]) => svg("g", {},
    svg("rect", { class: "node", x: left + 1, y: 0, width: right - left - 2, height: bottom, rx: 6 }),
    svg("text", { class: "name", x: (left + right) / 2, y: 17 }, title(node)));
  const line = ([lane, x]) => svg("g", {},
    svg("line", { class: "lifeline", x1: x, x2: x, y1: top, y2: bottom }),
    byActor && svg("text", { class: "role", transform: `translate(${x + 4} ${top - 4}) rotate(-90)` }, lane.slice(lane.indexOf("/") + 1)));
  return [...[...nodes].map(box), ...[...places].map(line)];
}

function arrow([x1, y1], [x2, y2], kind) {
  const length = Math.hypot(x2 - x1, y2 - y1);
  const turn = `translate(${x1} ${y1}) rotate(${(Math.atan2(y2 - y1, x2 - x1) * 180) / Math.PI})`;
  const end = length - 5;
  const tip = kind === "lost" ? `M${length - 4} -4l8 8m0 -8l-8 8` : `M${end - 6} -3.5L${end} 0l-6 3.5`;
  return svg("path", { class: `arrow ${kind}`, transform: turn, d: `M0 0H${kind === "lost" ? length : end}${tip}` });
}

/** What a step does, for people. */
export function words(event) {
  if (event.kind === "Fault") return event.text.replace(/^(step )?/, "Fault: ");
  if (isAnswer(event)) return `answers ${event.text.toUpperCase()} after ${time(event.wait_us)}`;
  if (event.kind === "Flush" && !event.from) return roleOf(event.actor) === "journal" ? "writes and syncs" : "passes on what it has collected";
  return event.kind === "Timer" && !event.from ? "a timer fires" : event.text;
}

function label(event, lost, { path, current, originUs }) {
  const times = [event.wait_us >= 100 && !isAnswer(event) && `waited ${time(event.wait_us)}`, event.run_us >= 100 && `ran ${time(event.run_us)}`];
  const missing = lost.map(([to, kind]) => `${kind} does not reach ${title(nodeOf(to))}`).join(", ");
  const classes = [path?.has(event) === false && "aside", ["Fault", "Violation", "Restart"].includes(event.kind) && "alarm", isAnswer(event) && "answer"];
  const us = Math.max(event.at_us - originUs, 0);
  return html("li", { class: classes.filter(Boolean).join(" "), "aria-current": event === current && "step", title: [event.from && `from ${event.from}`, event.text, event.state].filter(Boolean).join("\n") },
    html("span", { class: "when" }, us < 1e6 ? `${(us / 1000).toFixed(2)} ms` : `${(us / 1e6).toFixed(4)} s`),
    html("b", {}, event.actor ? title(event.actor) : "simulator"),
    html("span", { class: "what" }, missing && html("span", { class: "stuck" }, `${missing}; `), words(event), " ", html("small", {}, times.filter(Boolean).join(", "))));
}

/**
 * Draws `steps` of `trace` into `place`. `path` has the steps to stress, and `current` is the one to mark. Times count
 * from `originUs`. `isLost` says whether a message to an actor is lost if no step has handled it.
 */
export function draw(place, trace, steps, { path, current, originUs = steps[0]?.at_us, isLost }) {
  const isWide = place.clientWidth >= WIDE_FROM;
  const lost = new Map(steps.map((event) => [event, trace.unreceived(event).filter(([to]) => isLost(event, to))]));
  const ends = steps.flatMap((event) => [event.actor, event.wire && event.from, ...lost.get(event).map(([to]) => to)]);
  const layout = layOut(ends.filter(Boolean), isWide);
  const [top, height] = [layout.byActor ? 120 : 26, isWide ? 24 : 40];
  const bottom = top + steps.length * height;
  const rows = new Map(steps.map((event, row) => [event, top + (row + 0.5) * height]));
  const point = (event) => [layout.x(event.actor), rows.get(event)];
  const tone = (...events) => (!path ? "" : events.every((event) => path.has(event)) ? "path" : "aside");
  const marks = steps.filter(({ actor }) => actor).flatMap((event) => {
    const [cause, [x, y]] = [trace.cause(event), point(event)];
    // A cause above the first row comes in from the top.
    const from = rows.has(cause) ? point(cause) : event.wire && [layout.x(event.from), top];
    return [
      from && arrow(from, [x, y], tone(cause, event)),
      ...lost.get(event).map(([to]) => arrow([x, y], [x + (layout.x(to) - x) * 0.8, y], "lost")),
      svg("circle", { class: `step ${event === current ? "current" : tone(event)}`, cx: x, cy: y, r: event === current ? 6 : 3.5 }),
    ];
  });
  const picture = svg("svg", { width: layout.width, height: bottom + 8, "aria-hidden": "true" }, lifelines(layout, top, bottom + 8), marks);
  const labels = html("ol", { class: isWide ? "" : "narrow" }, steps.map((event) => label(event, lost.get(event), { path, current, originUs })));
  labels.style.marginTop = `${top}px`;
  labels.style.setProperty("--row", `${height}px`);
  place.replaceChildren(picture, labels);
}
