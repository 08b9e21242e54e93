// The client below the ring, and its requests on their way to a member and back.

import { each, html, say, set, svg } from "./dom.js";
import { requestLabel, requestSentence, responseLabel } from "./words.js";

// A run records a request when it reaches the member. The way there and back is drawn before and after that.
const TRAVEL = 0.08; // seconds for each way
const LINGER = 0.3; // seconds for which a response stays next to the client
const LISTED = 2; // requests that are listed as text
const HALF_WIDTH = 44; // of the client's box
const CLIENT_GAP = 36; // between the centres of the client and of a label next to it

export class Client {
  constructor(list) {
    this.list = list;
    this.paths = svg("g", { "aria-hidden": "true" });
    this.labels = svg("g", { "aria-hidden": "true" });
    this.box = svg(
      "g", { class: "client" },
      svg("rect", { x: -HALF_WIDTH, y: -17, width: 2 * HALF_WIDTH, height: 34, rx: 6 }), svg("text", { y: 6 }, "client"),
    );
  }

  moveTo(place) {
    this.place = place;
    set(this.box, "transform", `translate(${place.join(" ")})`);
  }

  /** Draw the latest request to each member. Labels stay `clearance` away from the members, which are at `places`. */
  draw(run, state, time, view, places, clearance) {
    const latest = new Map();
    const ahead = view.playing ? TRAVEL : 0; // a paused picture does not show what the client has yet to ask
    for (const request of run.requests) {
      const active = request.start - ahead <= time && time <= request.end + TRAVEL + LINGER;
      if (active && places.has(request.member)) latest.set(request.member, request);
    }
    const requests = [...latest.values()];
    const lastResponse = Math.max(...requests.map(({ end }) => (end <= time ? end : -1)));
    each(this.paths, requests, () => svg("path", { class: "request-path" }), (path, { member }) => {
      const [x, y] = places.get(member);
      set(path, "d", `M${this.place} Q${this.place[0]},${y + 20} ${x},${y}`);
    });
    each(this.labels, requests, newLabel, (label, request) => {
      const answered = time >= request.end;
      const text = answered ? responseLabel(request) : requestLabel(request, view.parts);
      const way = answered ? 1 - (time - request.end) / TRAVEL : 1 - (request.start - time) / TRAVEL;
      const width = 16 + 8.4 * text.length;
      const arrived = answered && way <= 0; // a response then rests beside the client, clear of further requests
      const [x, y] = arrived
        ? [this.place[0] + HALF_WIDTH + 8 + width / 2, this.place[1]]
        : this.along(places.get(request.member), Math.max(0, Math.min(1, way)), clearance, width);
      set(label, "class", `request${answered ? " answered" : ""}`);
      set(label, "visibility", arrived && request.end < lastResponse ? "hidden" : null);
      set(label, "transform", `translate(${x.toFixed(1)} ${y.toFixed(1)})`);
      set(label.firstChild, "x", -width / 2);
      set(label.firstChild, "width", width);
      say(label.lastChild, text);
    });
    each(this.list, [...state.requests.values()].slice(-LISTED), () => html("li"), (item, request) => {
      say(item, requestSentence(request, view.parts));
    });
  }

  /** Return a point on the path to a member: `way` is 0 next to the client, and 1 next to the member. */
  along([x, y], way, clearance, width) {
    const [fromX, fromY] = this.place;
    const at = (t) => [fromX + t * t * (x - fromX), (1 - t) ** 2 * fromY + 2 * t * (1 - t) * (y + 20) + t * t * y];
    const gap = ([atX, atY]) => Math.hypot(Math.max(0, Math.abs(atX - x) - width / 2), Math.max(0, Math.abs(atY - y) - 12));
    let [start, end] = [0, 1];
    while (fromY - at(start)[1] < CLIENT_GAP) start += 0.01;
    while (end > start && gap(at(end)) < clearance) end -= 0.01;
    return at(start + way * (end - start));
  }
}

function newLabel() {
  return svg("g", {}, svg("rect", { y: -12, height: 24, rx: 12 }), svg("text", { y: 5 }));
}
