// Buttons that inject faults. Each shows the command line that does the same.

import { ask, button, byId, html } from "./dom.js";

/** Shows or hides all such buttons. */
export function allow(isAllowed) {
  document.body.classList.toggle("faults-allowed", isAllowed);
}

/** A button for a fault such as `kill?node=2`. `name` says it in full, for those who do not see the row. */
export function faultButton(text, name, fault) {
  const path = `/debug/v1/faults/${fault}`;
  const command = `curl -X POST '${location.origin}${path}'`;
  async function inject() {
    const outcome = await ask(path, "POST").then(({ done }) => `${done}.`, (error) => `That failed: ${error.message}.`);
    const close = button("Close", () => byId("injected").replaceChildren());
    byId("injected").replaceChildren(html("p", {}, outcome, " The same in a terminal: ", html("code", {}, command)), close);
  }
  return button(text, inject, { class: "fault", "aria-label": name, title: command });
}
