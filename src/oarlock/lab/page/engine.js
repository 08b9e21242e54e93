// Calls `oarlock.lab.responses`: over HTTP under `oarlock lab`, and in a web worker on the static site.

const TIMEOUT = 60_000; // milliseconds without a sign of life, after which the worker is stopped

/** On the static site, the number of bytes that the worker has to load. Otherwise 0. */
const pythonBytes = Number(document.documentElement.dataset.pythonBytes ?? 0);

let worker = null; // a promise of the worker, which is fulfilled once Python has started
let queue = Promise.resolve(); // the worker handles one request at a time
let onProgress = () => {};

/** The engine has answered, and rejects the request. */
export class Refusal extends Error {}

/** Whether the engine runs in this browser. */
export const inBrowser = pythonBytes > 0;

/** Start to load Python, if this site needs it. `report` receives the loaded fraction, and finally null. */
export function preload(report) {
  onProgress = report;
  // A failure is reported by the first request, which tries again.
  if (inBrowser && !navigator.connection?.saveData) startWorker().catch(() => {});
}

/** Send a request to the engine, and return the body of the response. */
export function callEngine(path, request) {
  const body = JSON.stringify(request);
  if (!inBrowser) return post(path, body);
  const result = queue.then(() => callWorker(path, body));
  queue = result.catch(() => {});
  return result;
}

/** Judge one of a learner's functions. The code goes only to this page's own Python, never to a server. */
export async function checkExercise(source, name, passed) {
  if (!inBrowser) throw new Error("Check your file with: oarlock lab check my_raft.py");
  return JSON.parse(await callEngine("check", [source.toWellFormed(), name, passed]));
}

async function post(path, body) {
  const response = await fetch(path, { method: "POST", headers: { "content-type": "application/json" }, body }).catch(() => {
    throw new Error("The lab is not responding. Restart it with: oarlock lab");
  });
  const text = await response.text();
  if (!response.ok) throw new (response.status === 400 ? Refusal : Error)(text.trim());
  return text;
}

function startWorker() {
  worker ??= new Promise((resolve, reject) => {
    const starting = new Worker("worker.js", { type: "module" });
    const fail = (why) => {
      starting.terminate();
      worker = null;
      reject(new Error(`Could not start Python in this browser (${why}). The lessons work without it.`));
    };
    onProgress(0);
    starting.onerror = (event) => fail(event.message ?? "the download failed");
    starting.onmessage = ({ data }) => {
      if (data.loaded) onProgress(Math.min(1, data.loaded / pythonBytes));
      else if (data.error) fail(data.error);
      else resolve(starting);
    };
  }).finally(() => onProgress(null));
  return worker;
}

async function callWorker(path, body) {
  const started = await startWorker();
  return new Promise((resolve, reject) => {
    const giveUp = () => {
      started.terminate();
      worker = null;
      const advice = path === "check" ? "Look for code that never ends." : "Try a shorter one.";
      reject(new Error(`The run took longer than ${TIMEOUT / 1000} s. ${advice}`));
    };
    let timer = setTimeout(giveUp, TIMEOUT);
    started.onmessage = ({ data }) => {
      clearTimeout(timer);
      if (data.alive) {
        timer = setTimeout(giveUp, TIMEOUT); // the check limits the learner's loops by their steps
        return;
      }
      if (data.crashed) {
        started.terminate(); // Python may be beyond repair, so the next request starts it again
        worker = null;
      }
      if (data.error) reject(new (data.crashed ? Error : Refusal)(data.error));
      else resolve(data.text);
    };
    started.postMessage({ path: `/${path}`, body });
  });
}
