// Follows a client's write through the actors, from the live trace.

import { Trace, isAnswer, nodeOf } from "./causes.js";
import { draw } from "./diagram.js";
import { button, byId, rebuild, setText } from "./dom.js";
import { count, time } from "./words.js";

// A command's steps may lie in several batches.
const BATCHES_KEPT = 8;
const SLOW_KEPT = 6;
const MESSAGES_SHOWN = 40;
// Under load a write stays for this long, so that it can be read.
const WRITE_STAYS_MS = 3000;

let source = null;
let batches = [];
let lost = 0;
let isPaused = false;
let context = { clients: "", cut: [] };
/** The newest write, and the slowest commands. Each is an answer, with the batches around it. */
let newest = null;
let slow = [];
/** What the diagram shows: such a command, or batches without one. */
let shown = null;
let shownAt = 0;

export function setContext(clients, cut) {
  context = { clients, cut };
}

/** Opens or closes the stream. The nodes record only while one is open. */
export function listen(isWanted) {
  if (isWanted === Boolean(source)) return;
  source?.close();
  batches = [];
  source = isWanted ? new EventSource("/debug/v1/trace") : null;
  source?.addEventListener("message", ({ data }) => onBatch(JSON.parse(data)));
}

function onBatch(batch) {
  lost += batch.lost;
  batches = [...batches.slice(1 - BATCHES_KEPT), batch];
  // The batch before has its slower replicas' steps by now.
  const commands = (batches.at(-2)?.events ?? []).filter(isAnswer).map((answer) => ({ answer, batches, cut: context.cut }));
  newest = commands.findLast(({ answer }) => answer.kind === "WriteAnswered") ?? newest;
  const bySlowness = (one, other) => other.answer.wait_us - one.answer.wait_us;
  if (!isPaused) slow = [...slow, ...commands.sort(bySlowness).slice(0, 1)].sort(bySlowness).slice(0, SLOW_KEPT);
}

const describe = ({ text, actor, wait_us }) => `${text.toUpperCase()} at ${nodeOf(actor)}, ${time(wait_us)}`;

function show(what) {
  [shown, shownAt] = [what, performance.now()];
  const { answer, batches, cut } = what;
  const trace = new Trace(batches.flatMap(({ events }) => events));
  const isWhole = batches.every(({ lost }) => lost === 0);
  const isCut = (from, to) => cut.some(({ one, other }) => [from, to].every((actor) => [`n${one}`, `n${other}`].includes(nodeOf(actor))));
  // Otherwise the trace may just lack the receiver's step.
  const isLost = ({ actor }, to) => isCut(actor, to) || (isWhole && !batches.some(({ silent }) => silent.some((node) => `n${node}` === nodeOf(to))));
  const latest = new Set(batches.at(-1)?.events);
  const isNews = (event) => !latest.has(event) && (event.kind !== "Timer" || event.sent || trace.effects(event).length > 0);
  const { steps, path, isBroken } = answer ? trace.follow(answer) : { steps: trace.events.filter(isNews).slice(-MESSAGES_SHOWN) };
  draw(byId("diagram"), trace, steps, { path, isLost });
  const cuts = cut.map(({ one, other }) => ` The link between n${one} and n${other} is cut.`).join("");
  const text = answer ? `${describe(answer)}. The answer has waited for the steps on the bold line.` : steps.length > 0 ? "The last steps of all actors." : "The actors are idle.";
  setText(byId("followed"), text + (isBroken ? " The trace lacks some of them." : "") + cuts);
}

function pause(pauses) {
  isPaused = pauses;
  setText(byId("freeze"), isPaused ? "Resume" : "Pause");
}

export function refresh() {
  const choose = (command) => button(describe(command.answer), () => (pause(true), show(command)));
  rebuild(byId("slow"), slow.map(({ answer }) => answer.id), () => slow.map(choose));
  setText(byId("left-out"), lost > 0 ? `Under this load, only the slowest commands are traced; ${count(lost)} events were left out.` : "");
  if (source?.readyState === EventSource.CLOSED) {
    listen(false);
    listen(true);
    return setText(byId("followed"), "This node has refused the trace. Close other pages that show one.");
  }
  if (isPaused) return;
  if (byId("scope").value === "all") return show({ batches, cut: context.cut });
  if (shown?.answer && batches.at(-1)?.lost > 0 && performance.now() - shownAt < WRITE_STAYS_MS) return;
  if (newest) return newest === shown || show(newest);
  byId("diagram").replaceChildren();
  setText(byId("followed"), `No write has come yet. Try: redis-cli -p ${context.clients.split(":").at(-1)} set colour green`);
}

byId("freeze").addEventListener("click", () => (pause(!isPaused), refresh()));
byId("scope").addEventListener("change", () => (pause(false), refresh()));
addEventListener("resize", () => shown && source && show(shown));
