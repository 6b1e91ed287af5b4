// The page shows a running cluster, or a saved trace.

await (document.body.dataset.mode === "replay" ? import("./replay.js") : import("./live.js"));
