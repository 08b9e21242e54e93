// The two canvas drawings: the timeline of the whole run, and the space-time diagram around one moment.

import { colourOf } from "./colours.js";
import { firstAfter } from "./run.js";
import { name } from "./words.js";

const NAMES = 34; // pixels for the members' names
// The space-time diagram: the seconds that it shows before and after the moment, and those between two labels.
const WIDE = { around: 1.2, tick: 0.5 };
const NARROW = { around: 0.3, tick: 0.2 };
const NARROW_WIDTH = 600;
const FLIGHT_MAX = 5; // seconds before the moment from which it looks for messages
const MESSAGES_MAX = 2000; // drawn at once

/** Prepare a canvas for its size on this screen. Returns its context, width and height in CSS pixels. */
function prepare(canvas) {
  const { clientWidth: width, clientHeight: height } = canvas;
  const scale = window.devicePixelRatio || 1;
  if (canvas.width !== Math.round(width * scale) || canvas.height !== Math.round(height * scale)) {
    canvas.width = Math.round(width * scale);
    canvas.height = Math.round(height * scale);
  }
  const context = canvas.getContext("2d");
  context.setTransform(scale, 0, 0, scale, 0, 0);
  context.clearRect(0, 0, width, height);
  const style = getComputedStyle(canvas);
  context.font = `12px ${style.fontFamily}`;
  context.textBaseline = "middle";
  const colour = (property) => style.getPropertyValue(property).trim();
  return { context, width, height, ink: colour("--ink"), quiet: colour("--quiet"), line: colour("--line"), alarm: colour("--alarm") };
}

/**
 * Draw a lane per member up to `horizon`: coloured by term, thick while the member leads, empty while it is stopped.
 * Commands from `start` on are marked with a line.
 */
export function drawTimeLine(canvas, run, start, horizon) {
  const { context, width, height, quiet, alarm } = prepare(canvas);
  const x = (when) => NAMES + (when / (run.end || 1)) * (width - NAMES - 8);
  const ids = [...new Set(run.turns.map(([, id]) => id))].sort((one, other) => one - other);
  const lane = (height - 16) / Math.max(1, ids.length);
  const y = (id) => 2 + lane * (ids.indexOf(id) + 0.5);
  context.font = context.font.replace("12px", `${Math.min(12, lane + 1)}px`);
  const turns = run.turns.slice(0, firstAfter(run.turns, horizon));
  const now = new Map();
  const line = (id, until) => {
    const { since, role, term } = now.get(id);
    if (role === "stopped") return;
    context.fillStyle = colourOf(term);
    const thick = Math.min(lane - 2, role === "leader" ? 9 : 3);
    context.fillRect(x(since), y(id) - thick / 2, Math.max(1, x(until) - x(since)), thick);
  };
  for (const [when, id, changes] of turns) {
    if (now.has(id)) line(id, when);
    now.set(id, { ...now.get(id), ...changes, since: when });
  }
  for (const id of ids) {
    if (now.has(id)) line(id, Math.min(run.end, horizon));
    context.fillStyle = quiet;
    context.fillText(name(id), 4, y(id));
  }
  context.fillStyle = alarm;
  context.globalAlpha = 0.4;
  for (const [when] of run.data.commands) {
    if (when && start <= when && when <= horizon) context.fillRect(x(when) - 0.5, 2, 1, height - 24);
  }
  context.globalAlpha = 1;
}

/** Draw messages as lines between the members' lanes, from when they were sent to when they arrive, up to `horizon`. */
export function drawSpaceTime(canvas, run, state, time, horizon) {
  const { context, width, height, ink, quiet, line, alarm } = prepare(canvas);
  const { around, tick } = width < NARROW_WIDTH ? NARROW : WIDE;
  const latest = Math.min(run.end, time + around, horizon);
  const ids = Object.keys(state.members).map(Number);
  const x = (when) => NAMES + ((when - time + around) / (2 * around)) * (width - NAMES - 8);
  const y = (id) => 20 + (ids.indexOf(id) + 0.5) * ((height - 40) / ids.length);
  for (const id of ids) {
    context.fillStyle = quiet;
    context.fillText(name(id), 4, y(id));
    context.fillStyle = line;
    context.fillRect(NAMES, y(id) - 0.5, width - NAMES - 8, 1);
  }
  context.save();
  context.beginPath();
  context.rect(NAMES, 0, width - NAMES, height);
  context.clip();
  const turns = run.turns.slice(0, firstAfter(run.turns, latest));
  for (const id of ids) {
    const mine = turns.filter(([, member]) => member === id);
    let now = {};
    mine.forEach(([when, , changes], place) => {
      now = { ...now, ...changes };
      const until = mine[place + 1]?.[0] ?? latest;
      if (until < time - around || now.role === "stopped") return;
      context.fillStyle = colourOf(now.term);
      const thick = now.role === "leader" ? 9 : 3;
      context.fillRect(x(when), y(id) - thick / 2, x(until) - x(when), thick);
    });
  }
  const end = firstAfter(run.sends, latest);
  context.lineWidth = 1.5;
  for (let place = end - 1; place >= Math.max(0, end - MESSAGES_MAX); place--) {
    const [sent, , id, from, to, arrival, , fields] = run.sends[place];
    if (arrival < time - around) {
      if (sent < time - FLIGHT_MAX) break;
      continue;
    }
    const lost = run.lost.get(id)?.[0] <= horizon && run.lost.get(id);
    const part = lost ? Math.max(0.3, (lost[0] - sent) / (arrival - sent || 1)) : 1;
    const [endX, endY] = [x(sent + part * (arrival - sent)), y(from) + part * (y(to) - y(from))];
    context.strokeStyle = lost ? alarm : colourOf(fields?.term ?? 0);
    context.globalAlpha = sent > time ? 0.35 : 1;
    context.beginPath();
    context.moveTo(x(sent), y(from));
    context.lineTo(endX, endY);
    context.stroke();
    context.fillStyle = context.strokeStyle;
    if (lost) context.fillText("✕", endX - 4, endY);
    else context.fillRect(endX - 2.5, endY - 2.5, 5, 5);
  }
  context.globalAlpha = 1;
  context.restore();
  context.fillStyle = ink;
  context.fillRect(x(time) - 1, 8, 2, height - 26);
  context.fillStyle = quiet;
  context.textAlign = "center";
  for (let when = Math.max(0, Math.ceil((time - around) / tick) * tick); when < time + around; when += tick) {
    context.fillText(`${when.toFixed(1)} s`, Math.min(x(when), width - 20), height - 8);
  }
  context.textAlign = "start";
}
