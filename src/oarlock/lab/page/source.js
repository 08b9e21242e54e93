// Where runs come from: this file itself, recorded lessons, or the engine. Also the links that lead back to a run.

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

/** Return the URL fragment for a moment of a run, or for a step of a lesson. */
export function toFragment({ lesson, step, seed, commands, exercises }, time) {
  if (exercises) return "#exercises"; // a link never carries code, and the run makes no sense without it
  const words = new URLSearchParams(lesson ? { lesson, step: step + 1 } : { seed });
  if (!lesson) for (const [when, text] of commands) words.append("do", `${when} ${text}`);
  if (time !== undefined) words.set("t", time.toFixed(3));
  return `#${words}`;
}

/** Parse a fragment into {lesson, step, time}, {seed, commands, time} or {exercises}. Return null if it is none. */
export function fromFragment(fragment) {
  const words = new URLSearchParams(fragment.slice(1));
  const number = (key, offset) => (words.has(key) ? Math.max(0, Number(words.get(key)) - offset || 0) : undefined);
  const time = number("t", 0);
  if (words.has("exercises")) return { exercises: true };
  if (words.has("lesson")) return { lesson: words.get("lesson"), step: number("step", 1), time };
  if (!words.has("do")) return null;
  const commands = words.getAll("do").map((line) => {
    const space = line.indexOf(" ");
    return [Number(line.slice(0, space)), line.slice(space + 1)];
  });
  return { seed: Number(words.get("seed")) || 0, commands, time };
}
