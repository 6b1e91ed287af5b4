// Every actor's mailbox, node by node. The chosen actor also shows its times and its last messages.

import { ask, button, byId, html, rebuild, setText, table } from "./dom.js";
import { faultButton } from "./faults.js";
import { count, time } from "./words.js";

/** The cells of each actor's row, and its counts at the last poll. */
const rows = new Map();
/** The actor whose details are shown. */
let chosen = null;

const runUs = ({ kinds, running }) => kinds.reduce((sum, kind) => sum + kind.run_us, running?.age_us ?? 0);
const step = ({ kind, age_us }) => `${kind}, ${time(age_us)}`;

function choose(actor) {
  byId("details")?.remove();
  rows.get(chosen)?.name.setAttribute("aria-expanded", "false");
  chosen = chosen === actor ? null : actor;
  if (!chosen) return;
  const { row, name } = rows.get(actor);
  name.setAttribute("aria-expanded", "true");
  const faults = html("p", {},
    faultButton("Crash", `Crash ${actor}`, `crash?actor=${actor}`),
    faultButton("Stall for 5 s", `Stall ${actor}`, `stall?actor=${actor}&ms=5000`));
  row.after(html("tr", { id: "details" }, html("td", { colspan: 5 }, faults, html("div", { id: "messages" }, "Asking …"))));
  showDetails().catch(() => {});
}

async function showDetails() {
  const actor = chosen;
  const mailbox = (await ask(`/debug/v1/mailboxes?actor=${actor}`)).nodes[0].actors?.[0];
  if (!mailbox || actor !== chosen) return;
  const { depth, oldest, running, last_panic, kinds, recent } = mailbox;
  const mean = (us, handled) => time(Math.round(us / handled));
  byId("messages").replaceChildren(
    html("p", {},
      oldest ? `${count(depth)} wait; the first is ${step(oldest)}.` : "No message waits.",
      running && ` It is at ${step(running)}.`,
      last_panic && ` Its last restart: ${last_panic}.`),
    html("h4", {}, "Last messages"),
    table(["Message", "From", "Waited", "Ran"],
      recent.toReversed().map(({ kind, from, wait_us, run_us }) => [kind, from, time(wait_us), time(run_us)]), 2),
    html("h4", {}, "On average"),
    table(["Kind", "Count", "Waited", "Ran"],
      kinds.toSorted((one, other) => other.run_us - one.run_us)
        .map(({ kind, handled, wait_us, run_us }) => [kind, count(handled), mean(wait_us, handled), mean(run_us, handled)]), 1));
}

function addRow({ actor }) {
  const short = actor.slice(actor.indexOf("/") + 1);
  const name = button(short, () => choose(actor), { class: "actor", "aria-label": actor, "aria-expanded": "false" });
  const cells = Array.from({ length: 4 }, () => html("td", { class: "number" }));
  const row = html("tr", { "data-actor": actor }, html("td", {}, name), cells);
  if (actor === chosen) chosen = null;
  rows.set(actor, { row, name, cells });
  return row;
}

function showActor(mailbox, now) {
  const parts = rows.get(mailbox.actor);
  const { before } = parts;
  parts.before = { at: now, handled: mailbox.handled, runUs: runUs(mailbox) };
  const rate = (field) => (before && parts.before[field] >= before[field] ? ((parts.before[field] - before[field]) * 1000) / (now - before.at) : null);
  const busy = rate("runUs") === null ? count(null) : `${count(Math.min(rate("runUs") / 1e4, 100))} %`;
  const texts = [count(mailbox.depth), count(rate("handled")), mailbox.stuck ? "stuck" : busy, count(mailbox.restarts)];
  parts.cells.forEach((cell, place) => setText(cell, texts[place]));
  parts.row.classList.toggle("stuck", mailbox.stuck);
}

function showNode({ node, error, actors }, now) {
  const panel = byId(`mailboxes-${node}`);
  setText(panel.querySelector("h3"), error ?? `n${node}`);
  panel.classList.toggle("silent", Boolean(error));
  if (error) return;
  rebuild(panel.querySelector("tbody"), actors.map(({ actor }) => actor), () => actors.map(addRow));
  actors.forEach((mailbox) => showActor(mailbox, now));
}

export async function refresh() {
  const { nodes } = await ask("/debug/v1/mailboxes?last=0");
  const panel = ({ node }) =>
    html("article", { id: `mailboxes-${node}`, class: "panel" }, html("h3"), table(["Actor", "Waiting", "Per s", "Busy", "Restarts"], [], 1));
  rebuild(byId("mailboxes"), nodes.map(({ node }) => node), () => nodes.map(panel));
  nodes.forEach((node) => showNode(node, performance.now()));
  if (chosen) await showDetails();
}
