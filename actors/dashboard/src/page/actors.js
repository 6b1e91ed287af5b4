// This node's actors and their mailboxes. The selected actor also shows its recent messages.

import { count, time } from "./words.js";

// An actor that spends this long on one message is shown as stuck.
const STUCK_NS = 1e9;
// The queue depth that fills the bar. The scale is logarithmic.
const FULL = 1 << 16;
// The number of recent messages to show.
const SHOWN = 12;

const rows = new Map();
let before = null;
/** The actor whose messages are shown. */
let chosen = null;

function cell(row, className, text) {
  const td = row.insertCell();
  if (className) td.className = className;
  if (text !== undefined) td.textContent = text;
  return td;
}

/** The row beneath an actor, for its messages. */
function addMessages(name) {
  const row = document.createElement("tr");
  row.className = "messages";
  row.id = `messages-${name}`;
  const place = cell(row, null, "Asking …");
  place.colSpan = 7;
  rows.get(name).row.after(row);
  return row;
}

function choose(name) {
  if (chosen) {
    document.getElementById(`messages-${chosen}`)?.remove();
    rows.get(chosen)?.button.setAttribute("aria-expanded", "false");
  }
  chosen = chosen === name ? null : name;
  if (chosen) {
    addMessages(name);
    rows.get(name).button.setAttribute("aria-expanded", "true");
  }
}

/** The URL of the selected actor's mailbox, if any. */
export const wanted = () => chosen && `/debug/actors/${chosen}/mailbox`;

function addRow(name) {
  const row = document.createElement("tr");
  const button = document.createElement("button");
  button.type = "button";
  button.className = "actor";
  button.textContent = name;
  button.setAttribute("aria-expanded", "false");
  button.addEventListener("click", () => choose(name));
  cell(row).append(button);
  const depth = cell(row, "number");
  const meter = document.createElement("meter");
  meter.max = Math.log2(FULL);
  meter.setAttribute("aria-label", "Messages that wait, by powers of two");
  cell(row, "bar wide").append(meter);
  const parts = {
    row, button, depth, meter,
    handled: cell(row, "number wide"),
    rate: cell(row, "number"),
    busy: cell(row, "wide"),
    restarts: cell(row, "number"),
  };
  document.getElementById("actors").append(row);
  rows.set(name, parts);
  return parts;
}

export function show(actors, now) {
  const seconds = before ? (now - before.at) / 1000 : 0;
  for (const actor of actors) {
    const parts = rows.get(actor.name) ?? addRow(actor.name);
    parts.depth.textContent = count(actor.depth);
    parts.meter.value = Math.min(Math.log2(actor.depth + 1), parts.meter.max);
    parts.handled.textContent = count(actor.handled);
    const former = before?.handled.get(actor.name);
    const known = former !== undefined && former <= actor.handled && seconds > 0;
    parts.rate.textContent = known ? count((actor.handled - former) / seconds) : "";
    const isStuck = actor.busy !== null && actor.busy.age_ns > STUCK_NS;
    parts.busy.textContent = actor.busy ? `${actor.busy.kind}, ${time(Math.round(actor.busy.age_ns / 1000))}` : "";
    parts.busy.className = isStuck ? "wide stuck" : "wide";
    parts.depth.className = isStuck ? "number stuck" : "number";
    parts.restarts.textContent = count(actor.restarts);
    parts.restarts.title = actor.last_panic ? actor.last_panic.message : "";
  }
  before = { at: now, handled: new Map(actors.map((actor) => [actor.name, actor.handled])) };
}

export function showMessages(mailbox) {
  const place = document.getElementById(`messages-${mailbox.name}`)?.cells[0];
  if (!place) return;
  const table = document.createElement("table");
  const head = table.createTHead().insertRow();
  for (const title of ["Message", "From", "Waited", "Took"]) {
    const th = document.createElement("th");
    th.scope = "col";
    th.textContent = title;
    head.append(th);
  }
  const body = table.createTBody();
  for (const message of mailbox.recent.slice(-SHOWN).reverse()) {
    const row = body.insertRow();
    const times = [message.wait_ns, message.run_ns].map((ns) => time(Math.round(ns / 1000)));
    [message.kind, message.from, ...times].forEach((text) => cell(row, null, text));
  }
  const waiting = document.createElement("p");
  const oldest = mailbox.oldest;
  waiting.textContent = oldest
    ? `${count(mailbox.depth)} wait; the first, ${oldest.kind}, for ${time(Math.round(oldest.age_ns / 1000))}. `
    : "No messages are queued. ";
  const link = document.createElement("a");
  link.href = `/debug/actors/${mailbox.name}/mailbox`;
  link.textContent = "Full mailbox as JSON";
  // Preserve the keyboard focus.
  const isFocused = place.contains(document.activeElement);
  waiting.append(link);
  place.replaceChildren(waiting, table);
  if (isFocused) link.focus();
}
