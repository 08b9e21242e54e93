// The static site's web worker: runs the production core under Pyodide. `scripts/build_lab.py` provides `python/`.

const ENTRY_POINT = `
from js import signOfLife
from msgspec import json
from oarlock.errors import OarlockError
from oarlock.lab.responses import answer_to
from pyodide.ffi import to_js

def answer(path, body):
    if path == "/check":  # only here: the server of "oarlock lab" must not run code that it receives
        from oarlock.lab.exercises.check import check

        return to_js([json.encode(check(*json.decode(body), tick=signOfLife)).decode(), None])
    try:
        return to_js([answer_to(path, body.encode())[1].decode(), None])
    except OarlockError as error:
        return to_js([None, str(error)])

answer
`;

self.signOfLife = () => postMessage({ alive: true });

// Pyodide fetches its own files and reports no progress, so count the bytes as they pass through `fetch`.
const plainFetch = fetch;
let loaded = 0;
self.fetch = async (url) => {
  const name = String(url).split("/").at(-1);
  const response = await plainFetch(url).catch(() => null);
  if (!response?.ok) {
    postMessage({ error: `could not load ${name}` }); // Pyodide would only log the failure, and wait forever
    return new Promise(() => {});
  }
  const counter = new TransformStream({
    transform(chunk, output) {
      postMessage({ loaded: (loaded += chunk.length) });
      output.enqueue(chunk);
    },
  });
  // Streaming compilation requires this content type, which not every web server knows.
  const headers = name.endsWith(".wasm") ? { "content-type": "application/wasm" } : {};
  return new Response(response.body.pipeThrough(counter), { headers });
};

try {
  const indexURL = new URL("python/", import.meta.url).href;
  const packages = fetch(`${indexURL}packages.zip`).then((response) => response.arrayBuffer());
  const [{ loadPyodide }, { default: createPyodideModule }] = await Promise.all([
    import("./python/pyodide.js"),
    import("./python/pyodide.asm.js"),
  ]);
  const python = await loadPyodide({ indexURL, packageBaseUrl: indexURL, createPyodideModule });
  python.unpackArchive(await packages, "zip", { extractDir: python.runPython("import site; site.getsitepackages()[0]") });
  const answer = python.runPython(ENTRY_POINT);
  onmessage = ({ data: { path, body } }) => {
    try {
      const [text, error] = answer(path, body);
      postMessage({ text, error });
    } catch (error) {
      console.error(error);
      postMessage({ error: "The simulation failed. The browser's console has the traceback.", crashed: true });
    }
  };
  postMessage({});
} catch (error) {
  postMessage({ error: String(error.message).trim().split("\n").at(-1) });
}
