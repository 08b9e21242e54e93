// The ring: members, their election timers, links, and the messages in flight.

import { Client } from "./client.js";
import { colourOf, inkOn } from "./colours.js";
import { pressed, say, set, svg } from "./dom.js";
import { Links } from "./links.js";
import { belongs } from "./run.js";
import { dataText, memberName, messageName, name, roleOf } from "./words.js";

// The flat shape is for a panel that is much wider than it is high.
const ROUND = { size: [520, 486], centre: [260, 222], radii: [198, 150], client: [260, 466] };
const FLAT = { size: [660, 412], centre: [330, 194], radii: [268, 120], client: [330, 392] };
const CROWD = 6; // members above which they are drawn smaller, and cut links fainter
const LOSS_SHOWN = 0.25; // minimum fraction of its path that a lost message travels
const GAP = 24; // between a member and a message that leaves or arrives
const HEAD_START = 0.25; // fraction of its path at which a message appears, so that a broadcast does not pile up
const LANE = 11; // sideways offset of messages, which separates the two directions
const LANES = [LANE, 0, -LANE, 2 * LANE, 3 * LANE, 4 * LANE]; // where a paused message may go, best first
const MARGIN = [6, 2]; // beside a paused message, and above and below it

export class Ring {
  constructor(parent, requests, { choose, tapMessage, command }) {
    this.client = new Client(requests);
    this.links = new Links(command);
    this.messages = svg("g");
    this.members = svg("g");
    this.picture = svg(
      "svg",
      { role: "group", "aria-label": "The client and the servers" },
      this.links.group, this.client.paths, this.client.box, this.messages, this.client.labels, this.members,
    );
    parent.prepend(this.picture);
    this.choose = choose;
    this.tapMessage = tapMessage;
    this.nodes = new Map();
    this.dots = new Map();
  }

  draw(run, state, time, view) {
    const ids = Object.keys(state.members).map(Number);
    const shape = view.flat ? FLAT : ROUND;
    if (ids.join() !== this.crowd || shape !== this.shape) this.place(ids, shape);
    set(this.picture, "data-playing", view.playing);
    const stale = run !== this.run || view.parts !== this.parts; // message numbers repeat between runs
    Object.assign(this, { run, parts: view.parts });
    this.client.draw(run, state, time, view, this.places, this.radius + 58);
    for (const id of ids) this.drawMember(id, state, time, view);
    this.links.draw(state, view);
    for (const [id, dot] of this.dots) {
      if (stale || !state.flying.has(id)) {
        dot.remove();
        this.dots.delete(id);
      }
    }
    const messages = [...state.flying.values()].filter((message) => view.parts.has(looks(message, view.parts).part));
    if (!view.playing) {
      this.taken = this.labelBoxes();
      const size = (message) => looks(message, view.parts).label?.length ?? 0;
      messages.sort((one, other) => size(other) - size(one)); // small messages fit into the remaining gaps
    }
    for (const message of messages) this.drawMessage(message, time, view);
  }

  /** Return the centre and half the size of each label that messages must not cover. */
  labelBoxes() {
    const scale = this.picture.getScreenCTM();
    return [...this.picture.querySelectorAll(".link text, .role, .client, .request:not([visibility])")]
      .map((label) => label.getBoundingClientRect())
      .filter(({ width }) => width)
      .map(({ x, y, width, height }) => [
        (x + width / 2 - scale.e) / scale.a, (y + height / 2 - scale.f) / scale.d, width / 2 / scale.a, height / 2 / scale.d,
      ]);
  }

  /** Reserve and return the free point of a link that is nearest to `along`, or that point itself if none is free. */
  freePlace(label, lost, point, along, length, margin = MARGIN) {
    const [w, h] = (label ? [labelWidth(label) / 2, lost ? 12 : 10] : lost ? [9, 12] : [6, 6]).map((half, axis) => half + margin[axis]);
    const gap = (x, y, [otherX, otherY]) => [Math.abs(x - otherX) - w, Math.abs(y - otherY) - h];
    const free = ([x, y]) =>
      this.taken.every((box) => gap(x, y, box).some((distance, axis) => distance >= box[2 + axis])) &&
      [...this.places.values()].every((place) => Math.hypot(...gap(x, y, place).map((each) => Math.max(0, each))) >= this.radius + 7 + margin[0] / 2);
    const spots = [along];
    for (let shift = 3; shift < length; shift += 3) spots.push(along + shift, along - shift);
    const onLink = spots.filter((spot) => spot > 0 && spot < length);
    let place;
    for (const lane of LANES) place ??= onLink.map((spot) => point(spot, lane)).find(free);
    if (!place && margin === MARGIN) return this.freePlace(label, lost, point, along, length, [0, 0]);
    place ??= point(along, LANE);
    this.taken.push([...place, w, h]);
    return place;
  }

  /** Lay out the members on the ring, and draw a link between each pair. */
  place(ids, shape) {
    const { size, centre, radii, client } = shape;
    Object.assign(this, { crowd: ids.join(), shape });
    set(this.picture, "viewBox", `0 0 ${size.join(" ")}`);
    this.client.moveTo(client);
    const crowded = ids.length > CROWD;
    this.radius = crowded ? 31 : 38;
    set(this.picture, "class", crowded ? "crowded" : null);
    this.places = new Map(
      ids.map((id, order) => {
        // No member is at the bottom centre, where the client's requests enter the ring.
        const angle = ((order - (ids.length % 2 ? 0 : 0.5)) / ids.length) * 2 * Math.PI - Math.PI / 2;
        const [x, y] = ids.length > 1 ? [radii[0] * Math.cos(angle), radii[1] * Math.sin(angle)] : [0, 0];
        return [id, [centre[0] + x, centre[1] + y]];
      }),
    );
    for (const map of [this.nodes, this.dots]) {
      for (const element of map.values()) (element.whole ?? element).remove();
      map.clear();
    }
    for (const id of ids) this.nodes.set(id, this.newMember(id));
    this.links.place(this.places);
  }

  newMember(id) {
    const [x, y] = this.places.get(id);
    const act = ({ type }) => this.choose(id, node.whole, type === "keydown");
    const node = memberParts(this.radius, y < this.shape.centre[1] + 10);
    node.whole = svg(
      "g",
      { role: "button", tabindex: 0, "data-aim": name(id), transform: `translate(${x} ${y})`, onclick: act, onkeydown: pressed(act) },
      ...Object.values(node).flatMap((part) => [part, " "]), // Without spaces, the texts would read as one word.
    );
    say(node.title, name(id));
    this.members.append(node.whole);
    return node;
  }

  drawMember(id, state, time, view) {
    const member = state.members[id];
    const outside = !belongs(state, id);
    const node = this.nodes.get(id);
    const wait = member.due - member.dueSince;
    const { parts } = view;
    wind(node.timer, wait > 0 && parts.has("timers") ? Math.max(0, Math.min(1, (member.due - time) / wait)) : 0);
    const shown = [member, outside, roleOf(id, state), view.member, view.marks, parts];
    if (node.shown?.every((each, place) => each === shown[place])) return;
    node.shown = shown;
    const plain = !parts.has("roles"); // the opening lesson shows only servers and their data
    let role = plain && member.role !== "stopped" ? "" : roleOf(id, state);
    if (role === "pre-candidate" && !parts.has("pre-votes")) role = "follower";
    colour(node, role !== "stopped" && !outside, parts.has("terms") ? member.term : 1);
    say(node.term, plain ? dataText(member) : parts.has("terms") ? `term ${member.term}` : "");
    set(node.title, "y", node.term.textContent ? -3 : 7);
    set(node.track, "display", parts.has("timers") ? null : "none");
    set(node.whole, "class", `member ${role}${outside ? " outside" : ""}${view.marks.includes(name(id)) ? " marked" : ""}`);
    const label = parts.has("commit") ? memberName(id, state) : [name(id), role, node.term.textContent].filter(Boolean).join(", ");
    set(node.whole, "aria-pressed", String(view.member === id && parts.has("actions")));
    const where = outside ? "not in the cluster" : role;
    say(node.role, `${role === "leader" ? "★ " : ""}${where}${member.slow_disk ? ", slow disk" : ""}`);
    nameButton(node.whole, `${label}${outside ? ", not in the cluster" : ""}`);
  }

  drawMessage(message, time, view) {
    let dot = this.dots.get(message.id);
    const [from, to] = [this.places.get(message.from), this.places.get(message.to)];
    if (!from || !to) return;
    if (!dot) {
      dot = this.newMessage(message, view.parts);
      this.dots.set(message.id, dot);
      this.messages.append(dot);
    }
    const way = (when) => (when - message.sent) / (message.arrival - message.sent || 1);
    const part = message.lost ? Math.max(LOSS_SHOWN, way(message.lost.time)) : way(time);
    const [dx, dy] = [to[0] - from[0], to[1] - from[1]];
    const length = Math.hypot(dx, dy);
    const point = (along, lane) => [from[0] + (dx * along - dy * lane) / length, from[1] + (dy * along + dx * lane) / length];
    const along = this.radius + GAP + (HEAD_START + part * (1 - HEAD_START)) * (length - 2 * (this.radius + GAP));
    const [x, y] = view.playing ? point(along, LANE) : this.freePlace(looks(message, view.parts).label, message.lost, point, along, length);
    dot.setAttribute("transform", `translate(${x.toFixed(1)} ${y.toFixed(1)})`);
    // During playback, a message is gone before the tab key could reach it.
    set(dot, "tabindex", view.playing ? -1 : 0);
    set(dot, "class", [
      "message",
      looks(message, view.parts).part,
      message.lost && "lost",
      view.message === message.id && "chosen",
    ].filter(Boolean).join(" "));
    if (message.lost && dot.lastChild.textContent !== "✕") dot.append(" ", svg("text", { class: "cross", y: 7 }, "✕"));
    nameButton(dot, messageName(asDrawn(message, view.parts)) + (message.lost ? `, lost: ${message.lost.why}` : ""));
  }

  newMessage(message, parts) {
    const act = () => this.tapMessage(message.id);
    return svg("g", { role: "button", onclick: act, onkeydown: pressed(act) }, ...messagePicture(message, parts));
  }
}

/** Name a drawn button. The name includes the visible text, because that is what a user of voice control says. */
function nameButton(button, description) {
  const shown = [...button.querySelectorAll("text")].map((text) => text.textContent).filter(Boolean).join(" ");
  set(button, "aria-label", shown ? `${description}; shown as ${shown}` : description);
}

/** Return the elements of a member, around the origin. */
function memberParts(r, labelAbove) {
  return {
    halo: svg("circle", { r: r + 11, class: "halo" }),
    track: svg("circle", { r: r + 6, class: "track" }),
    timer: svg("circle", { r: r + 6, class: "timer", pathLength: 1, transform: "rotate(-90)" }),
    body: svg("circle", { r, class: "body" }),
    title: svg("text", { y: -3, class: "title" }),
    term: svg("text", { y: 16, class: "term" }),
    role: svg("text", { y: labelAbove ? -r - 18 : r + 28, class: "role" }),
  };
}

function wind(timer, left) {
  set(timer, "stroke-dasharray", `${left.toFixed(3)} 1`);
  set(timer, "visibility", left ? null : "hidden");
}

/** Only the members that can count for a majority, or learn from one, have the colour of their term. */
function colour(node, takesPart, term) {
  set(node.body, "fill", takesPart ? colourOf(term) : null);
  for (const text of [node.title, node.term]) set(text, "fill", takesPart ? inkOn(term) : null);
}

/** Return a picture of a member for the legend. */
export function memberPicture(role, term, left = 0) {
  const parts = memberParts(38, true);
  colour(parts, role !== "stopped" && role !== "outside", term);
  say(parts.term, `term ${term}`);
  wind(parts.timer, left);
  return svg("g", { class: `member ${role}` }, ...Object.values(parts));
}

/** Return the elements that show a message, around the origin. */
export function messagePicture(message, parts) {
  const { label = "", hollow, square } = looks(message, parts);
  const term = parts.has("terms") ? (message.fields.term ?? 0) : 1;
  const width = labelWidth(label);
  const colours = { fill: hollow ? null : colourOf(term), stroke: colourOf(term) };
  return [
    svg("circle", { r: 14, class: "reach" }),
    label ? svg("rect", { x: -width / 2, y: -10, width, height: 20, rx: square ? 2 : 10, ...colours }) : svg("circle", { r: 5, ...colours }),
    svg("text", { y: 4.5, fill: hollow ? null : inkOn(term) }, label),
  ];
}

function labelWidth(label) {
  return 7.4 * label.length + 12;
}

/** Return a message as a lesson presents it: a no-op passes for a heartbeat until entries have been introduced. */
function asDrawn(message, parts) {
  return looks(message, parts).part === "heartbeats" ? { ...message, fields: { ...message.fields, entries: [] } } : message;
}

function entriesLabel(texts) {
  const short = texts.length === 1 && (texts[0] === "no-op" || (texts[0].includes("=") && texts[0].length <= 6));
  return short ? texts[0] : `${texts.length} ${texts.length === 1 ? "entry" : "entries"}`;
}

/** Return a message's label and shape, and the part of the page that it belongs to. */
function looks({ type, fields }, parts) {
  const answer = fields.granted ? "yes" : "no";
  switch (type) {
    case "AppendEntries": {
      const texts = (fields.entries ?? []).map(([, , text]) => text);
      const label = entriesLabel(texts);
      if (label.includes("=")) return { part: "commands", label, square: true };
      return texts.length && parts.has("contents") ? { part: "entries", label, square: true } : { part: "heartbeats" };
    }
    case "AppendEntriesReply":
      return fields.success === false ? { part: "rejections", label: "reject", square: true } : { part: "heartbeats", hollow: true };
    case "PreVote":
      return { part: "pre-votes", label: "pre?", hollow: true };
    case "PreVoteReply":
      return { part: "pre-votes", label: answer, hollow: true };
    case "RequestVote":
      return { part: "votes", label: "vote?" };
    case "RequestVoteReply":
      return { part: "votes", label: answer };
    case "Propose":
      return { part: "forwards", label: `pass ${entriesLabel(fields.commands ?? [])}`, square: true };
    case "InstallSnapshot":
    case "Snapshot":
      return { part: "tools", label: "snapshot", square: true };
    case "TimeoutNow":
      return { part: "tools", label: "now!" };
    default:
      return { part: "tools", hollow: true };
  }
}
