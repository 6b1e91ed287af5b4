// Switches between the views, and polls for the one that is open. A hidden page asks nothing.

import * as archive from "./archive.js";
import * as bottleneck from "./bottleneck.js";
import * as cold from "./cold.js";
import { ask, byId, setText } from "./dom.js";
import * as faults from "./faults.js";
import * as logs from "./logs.js";
import * as mailboxes from "./mailboxes.js";
import * as map from "./map.js";
import * as nodes from "./nodes.js";
import * as overview from "./overview.js";
import * as past from "./past.js";
import * as placement from "./placement.js";
import { time } from "./words.js";
import * as writes from "./writes.js";

// A stuck actor must show within a second, in every view.
const NODES_EVERY_MS = 250;
const VIEW_EVERY_MS = 1000;

const VIEWS = {
  service: showCluster,
  map: async () => {},
  mailboxes: mailboxes.refresh,
  logs: logs.refresh,
  writes: async () => writes.refresh(),
  shards: placement.refresh,
};

/** When this node stopped responding; `null` while it responds. */
let silentSince = null;

const openView = () => (Object.hasOwn(VIEWS, location.hash.slice(1)) ? location.hash.slice(1) : "service");

async function showCluster() {
  const cluster = await ask("/debug/cluster?health");
  const now = performance.now();
  past.remember(cluster.nodes, now);
  overview.show(cluster.nodes, cluster.health, now);
  nodes.show(cluster.nodes);
  archive.show(cluster.archive);
  bottleneck.show(cluster.load);
  cold.show(cluster.values_on_disk);
}

/** What stands still. If this node does, it cannot hear the others, and says nothing about them. */
function troubles({ node: me, nodes }) {
  const of = ({ node, stuck = [], frozen }) => [
    ...stuck.map(({ actor, kind, age_us }) => `${actor} is stuck: it has been at ${kind} for ${time(age_us)}.`),
    ...(frozen ? [`n${node} is frozen.`] : []),
  ];
  const own = of(nodes.find(({ node }) => node === me));
  const silent = nodes.filter(({ error }) => error?.includes("has not answered"));
  const hint = ({ error }) => `${error}. If one of its actors is stuck, its own page names it.`;
  return own.length > 0 ? own : [...nodes.flatMap(of), ...silent.map(hint)];
}

async function showNodes() {
  const answers = await ask("/debug/v1/nodes");
  setText(byId("cluster"), answers.cluster);
  setText(byId("seen-from"), `as node ${answers.node} sees it`);
  setText(byId("stuck"), troubles(answers).join(" "));
  const own = answers.nodes.find(({ node }) => node === answers.node);
  faults.allow(own.allows_faults);
  writes.setContext(own.clients, map.cutLinks(answers.nodes));
  if (openView() === "map") map.show(answers);
}

/** Shows or hides the warning that this node is not responding. */
function showSilence(error) {
  const silence = byId("silence");
  if (!error) {
    silentSince = null;
  } else {
    silentSince ??= new Date().toLocaleTimeString();
    setText(silence, `This node has not answered since ${silentSince}. The data below is from that time; try another node.`);
    silence.title = error.message;
    document.title = "No answer – Quorate";
  }
  if (!error && !silence.hidden) document.title = "Quorate";
  silence.hidden = !error;
  byId("content").classList.toggle("silent", Boolean(error));
}

// Errors are ignored: the poll for the nodes tells what is wrong.
const refresh = () => VIEWS[openView()]().catch(() => {});

function switchView() {
  const open = openView();
  for (const name of Object.keys(VIEWS)) byId(`${name}-view`).hidden = name !== open;
  for (const link of byId("views").children) link.ariaCurrent = link.hash === `#${open}` ? "page" : null;
  writes.listen(open === "writes" && !document.hidden);
}

async function every(ms, work) {
  for (;;) {
    const pause = new Promise((wake) => setTimeout(wake, ms));
    if (!document.hidden) await work();
    await pause;
  }
}

addEventListener("hashchange", () => (switchView(), refresh()));
document.addEventListener("visibilitychange", switchView);
switchView();
every(NODES_EVERY_MS, () => showNodes().then(() => showSilence(null), showSilence));
every(VIEW_EVERY_MS, refresh);
