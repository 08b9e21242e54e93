// Where runs come from: this file itself, recorded lessons, or the engine.

import { callEngine } from "./engine.js";

/** Return the run or lesson that is embedded in a saved page, or null. */
export function embedded() {
  const element = document.getElementById("run");
  return element ? JSON.parse(element.textContent) : null;
}

/** Simulate a run. The message of an error can be shown to the reader. */
export async function advance(request) {
  return JSON.parse(await callEngine("advance", request));
}

/** Download a page that plays a run or a lesson offline. */
export async function save(request) {
  download("oarlock-run.html", "text/html", await callEngine("save", request));
}

/** Download a text as a file. */
export function download(name, type, text) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type }));
  link.download = name;
  link.click();
  URL.revokeObjectURL(link.href);
}

/** Return the table of lessons and rules. */
export const fetchContents = () => fetchJson("contents.json");

/** Return the exercises' file and titles, and the verdicts of `oarlock lab check` if that serves this page. */
export const fetchExercises = () => fetchJson("exercises.json");

/** Return a lesson with its recorded runs. */
export const fetchLesson = (name) => fetchJson(`lessons/${name}.json`);

async function fetchJson(path) {
  const response = await fetch(path).catch(() => null);
  if (!response?.ok) throw new Error(`Could not load ${path}. Check the connection, and reload the page.`);
  return response.json();
}
