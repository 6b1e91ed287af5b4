// Builds elements. Text always goes in as text, never as markup.

export const byId = (id) => document.getElementById(id);

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value !== false && value !== undefined) element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child !== false && child !== undefined && child !== null));
  return element;
}

/** An HTML element. An attribute whose value is a function is a listener. */
export const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

export const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

export const button = (text, click, attributes = {}) => html("button", { type: "button", click, ...attributes }, text);

/** A table of texts. The columns from `numbersFrom` on are aligned to the right. */
export function table(head, rows, numbersFrom = head.length) {
  const cell = (tag, scope) => (text, place) => html(tag, { scope, class: place >= numbersFrom && "number" }, text);
  const body = rows.map((row) => html("tr", {}, row.map(cell("td"))));
  return html("table", {}, html("thead", {}, html("tr", {}, head.map(cell("th", "col")))), html("tbody", {}, body));
}

/** Sets a text only if it differs, so that screen readers do not repeat it. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const shapes = new WeakMap();

/** Builds an element's children again only if `shape` has changed, so that they keep focus and clicks. */
export function rebuild(element, shape, build) {
  const text = JSON.stringify(shape);
  if (shapes.get(element) === text) return;
  shapes.set(element, text);
  const focused = [...element.querySelectorAll("button")].indexOf(document.activeElement);
  element.replaceChildren(...build());
  element.querySelectorAll("button")[focused]?.focus();
}

const PATIENCE_MS = 5000;

/** Asks this node. A refusal becomes an error with the node's words. */
export async function ask(path, method = "GET") {
  const response = await fetch(path, { method, signal: AbortSignal.timeout(PATIENCE_MS) });
  const body = await response.json();
  if (!response.ok) throw new Error(body.error);
  return body;
}
