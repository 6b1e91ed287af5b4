// The page shows a running cluster, or a saved trace.

await import(`./${document.body.dataset.mode}.js`);
