// Steps through a saved trace, forward and back, with the state of each core.

import { Trace } from "./causes.js";
import { draw, title, words } from "./diagram.js";
import { byId, html, setText } from "./dom.js";
import { count } from "./words.js";

const ROWS_BEFORE = 12;
const ROWS_AFTER = 3;

const lines = (await (await fetch("/trace.jsonl")).text()).split("\n").filter((line) => line.trim());
const batches = lines.map((line) => JSON.parse(line));
const trace = new Trace(batches.flatMap(({ events }) => events));
const { events } = trace;
const lost = batches.reduce((sum, { lost }) => sum + lost, 0);
const isWhole = lost === 0 && batches.every(({ silent }) => silent.length === 0);
const broken = events.findIndex(({ kind }) => kind === "Violation");
const faults = events.flatMap(({ kind }, place) => (kind === "Fault" ? [place] : []));
// A message near the end may just have been on its way.
const isLost = ({ at_us }) => isWhole && events.at(-1).at_us - at_us > 500_000;
const originUs = events[0]?.at_us ?? 0;

let place = 0;

/** Whether a step is worth stopping at, given what the reader has chosen. */
function isShown(event) {
  const isNews = !event.actor || ["Fault", "Restart"].includes(event.kind);
  if (byId("only").value) return isNews || event.actor.includes(byId("only").value.trim());
  return isNews || event.kind !== "Timer" || Boolean(event.sent) || trace.effects(event).length > 0;
}

/** The places of up to `most` shown steps from here, in one direction. */
function neighbours(step, most) {
  const found = [];
  for (let at = place + step; events[at] && found.length < most; at += step) if (isShown(events[at])) found.push(at);
  return found;
}

function showStates() {
  const states = new Map();
  for (let at = 0; at <= place; at += 1) if (events[at].state) states.set(events[at].actor, events[at].state);
  const sorted = [...states].sort(([one], [other]) => one.localeCompare(other, "en", { numeric: true }));
  const wanted = sorted.filter(([actor]) => actor.includes(byId("only").value.trim()));
  const item = ([actor, state]) => html("div", { "aria-current": actor === events[place].actor && "step" }, html("dt", {}, title(actor)), html("dd", {}, state));
  byId("states").replaceChildren(...wanted.map(item));
}

function go(to) {
  if (!events[to]) return;
  place = to;
  const current = events[place];
  const steps = [...neighbours(-1, ROWS_BEFORE).reverse(), place, ...neighbours(1, ROWS_AFTER)].map((at) => events[at]);
  draw(byId("replay-diagram"), trace, steps, { current, originUs, isLost });
  const who = current.actor ? `${title(current.actor)}${current.from ? `, from ${title(current.from)}` : ""}: ` : "";
  setText(byId("step"), `Step ${count(place + 1)} of ${count(events.length)}. ${who}${words(current)}`);
  byId("position").value = place;
  showStates();
}

const MOVES = {
  "former-fault": () => faults.findLast((at) => at < place),
  back: () => neighbours(-1, 1)[0],
  forward: () => neighbours(1, 1)[0],
  "next-fault": () => faults.find((at) => at > place),
  cause: () => events.indexOf(trace.cause(events[place])),
  broken: () => broken,
};
const KEYS = { ArrowLeft: "back", ArrowRight: "forward" };

for (const [id, move] of Object.entries(MOVES)) byId(id).addEventListener("click", () => go(move()));
addEventListener("keydown", ({ key, target, altKey }) => KEYS[key] && !altKey && !target.matches("input") && go(MOVES[KEYS[key]]()));
addEventListener("resize", () => go(place));
byId("position").max = events.length - 1;
byId("position").addEventListener("input", ({ target }) => go(target.valueAsNumber));
byId("only").addEventListener("input", () => go(place));
byId("broken").hidden = broken < 0;
byId("former-fault").hidden = byId("next-fault").hidden = faults.length === 0;
byId("views").hidden = byId("service-view").hidden = document.querySelector("footer").hidden = true;
byId("replay-view").hidden = false;
setText(byId("cluster"), "replay");
setText(byId("stuck"), broken < 0 ? "" : events[broken].text.split("\n")[0].replace("VIOLATION", "This run breaks the rule"));
setText(byId("seen-from"), `${count(faults.length)} ${faults.length === 1 ? "fault" : "faults"}${lost > 0 ? `; ${count(lost)} events were left out` : ""}`);
setText(byId("step"), "The trace has no events.");
go(faults[0] ?? 0);
