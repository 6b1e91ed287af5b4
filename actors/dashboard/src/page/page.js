// Polls this node for the cluster state and its actors: one request per second while the page is visible.

import * as actors from "./actors.js";
import * as nodes from "./nodes.js";
import * as overview from "./overview.js";
import * as past from "./past.js";
import * as placement from "./placement.js";

const EVERY_MS = 1000;
const PATIENCE_MS = 5000;

/** When this node stopped responding; `null` while it responds. */
let silentSince = null;

/** Whether a node has several groups. Only such a store has a placement. */
let isDivided = false;

async function ask(path, method = "GET") {
  const response = await fetch(path, { method, signal: AbortSignal.timeout(PATIENCE_MS) });
  const body = await response.json();
  if (!response.ok) throw new Error(body.error);
  return body;
}

async function showCluster() {
  const cluster = await ask("/debug/cluster");
  const now = performance.now();
  document.getElementById("cluster").textContent = cluster.cluster;
  document.getElementById("seen-from").textContent = `as node ${cluster.node} sees it`;
  document.getElementById("of-node").textContent = `of node ${cluster.node}`;
  past.remember(cluster.nodes, now);
  overview.show(cluster.nodes, now);
  nodes.show(cluster.nodes);
  isDivided = cluster.nodes.some((node) => node.groups?.length > 1);
}

async function showPlacement() {
  placement.show(await ask("/debug/placement"));
}

async function togglePause() {
  const { paused } = await ask(`/debug/placement?paused=${!placement.isPaused()}`, "POST");
  placement.showPaused(paused);
}

async function showActors() {
  actors.show(await ask("/debug/actors"), performance.now());
}

async function showMessages() {
  const path = actors.wanted();
  if (path) actors.showMessages(await ask(path));
}

/** Shows or hides the warning that this node is not responding. */
function showSilence(error) {
  const silence = document.getElementById("silence");
  if (!error) {
    silentSince = null;
  } else {
    silentSince ??= new Date().toLocaleTimeString();
    const text = `This node has not answered since ${silentSince}. The data below is from that time; try another node.`;
    if (silence.textContent !== text) silence.textContent = text;
    silence.title = error.message;
    document.title = "No answer – Quorate";
  }
  silence.hidden = !error;
  document.getElementById("content").classList.toggle("silent", Boolean(error));
}

async function forever() {
  for (let turn = 0; ; turn += 1) {
    const others = [showActors, ...(isDivided ? [showPlacement] : []), ...(actors.wanted() ? [showMessages] : [])];
    if (document.hidden) {
      // Do not poll while the page is hidden.
    } else if (turn % 2 === 0) {
      await showCluster().then(() => showSilence(null), showSilence);
    } else {
      // Ignore errors: the cluster request detects an unresponsive node.
      await others[((turn - 1) / 2) % others.length]().catch(() => {});
    }
    await new Promise((wake) => setTimeout(wake, EVERY_MS));
  }
}

// Load a selected actor's messages without waiting for the next poll.
document.getElementById("actors").addEventListener("click", () => showMessages().catch(() => {}));
document.getElementById("pause").addEventListener("click", () => togglePause().catch(placement.showError));
forever();
