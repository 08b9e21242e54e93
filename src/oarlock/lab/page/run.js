// A run: a list of events, and the state that they reduce to at any moment. This module does not touch the DOM.

const STATE_EVERY = 200; // events between two cached states
const REQUESTS_KEPT = 8; // finished requests that are still shown

const NEW_MEMBER = {
  role: "follower", term: 0, vote: 0, leader: 0, commit: 0, applied: 0, stored: 0, base: 0, due: null, dueSince: 0,
  votes: [], peers: [], voters: [], outgoing: [], learners: [], transfer: 0, snapshot: 0, data: {}, slow_disk: 0,
  log: [], // the entries after `base`: [term, kind, text]
};

export class Run {
  constructor(data) {
    this.states = [{ count: 0, members: {}, cluster: null, links: {}, flying: new Map(), requests: new Map(), violation: null }];
    this.current = copy(this.states[0]);
    this.data = data;
    this.events = [];
    this.stories = [];
    this.positions = new Map(); // of the story events in `events`
    this.requests = []; // {member, text, start, end, outcome} of each request that names a member
    this.pending = new Map();
    this.code = { functions: {}, events: {}, ...data.code };
    this.sends = [];
    this.lost = new Map();
    this.turns = []; // [time, member, what changed]: what the timeline draws
    this.append(data);
  }

  /** Extend the run with later events. */
  append({ events, until, ended }) {
    for (const event of events) {
      const [time, kind, subject, changes] = event;
      this.events.push(event);
      if (kind === "story" || kind === "broken") {
        this.stories.push(event);
        this.positions.set(event, this.events.length - 1);
      } else if (kind === "client" && changes.member) {
        this.requests.push({ ...changes, start: time, end: Infinity });
        this.pending.set(subject, this.requests.at(-1));
      } else if (kind === "client" && this.pending.has(subject)) {
        Object.assign(this.pending.get(subject), changes, { end: time });
        this.pending.delete(subject);
      } else if (kind === "send") this.sends.push(event);
      else if (kind === "lost") this.lost.set(subject, event);
      else if (kind === "member" && ("role" in changes || "term" in changes)) {
        this.turns.push([time, subject, changes]);
      }
    }
    this.ended = ended; // why the run cannot be extended, if it cannot
    this.end = Math.max(until ?? 0, this.events.at(-1)?.[0] ?? 0);
  }

  addCode({ functions, events }) {
    Object.assign(this.code.functions, functions);
    Object.assign(this.code.events, events);
  }

  /** Return the state at a time: everything that happened up to and including it. */
  at(time) {
    const count = this.countAt(time);
    const nearest = this.states[Math.min(Math.floor(count / STATE_EVERY), this.states.length - 1)];
    if (this.current.count > count || this.current.count < nearest.count) this.current = copy(nearest);
    const state = this.current;
    while (state.count < count) {
      const event = this.events[state.count++];
      CHANGES[event[1]]?.(state, event);
      if (state.count === this.states.length * STATE_EVERY) {
        forgetArrived(state, event[0]);
        this.states.push(copy(state));
      }
    }
    return { ...state, flying: new Map([...state.flying].filter(([, message]) => message.arrival > time)) };
  }

  /** Return the time for a command that follows everything that is shown at a moment. */
  timeOfCommand(moment) {
    const time = Number(moment.toFixed(3));
    // The engine executes commands first within their millisecond, which would undo the event that the reader sees.
    const undoes = this.events[this.countAt(moment) - 1]?.[0] === time && !this.data.commands.some(([when]) => when === time);
    return undoes ? Number((time + 0.001).toFixed(3)) : time;
  }

  /** Return why commands at this time had no effect. A story event without a member says so. */
  refusalsAt(time) {
    return this.stories.filter(([when, kind, member]) => when === time && kind === "story" && !member).map((event) => event[3]);
  }

  /** Return the number of events up to and including a time. */
  countAt(time) {
    return firstAfter(this.events, time);
  }

  /** Return the time of the next event after a time, or of the last one before it. */
  next(time) {
    return this.events[this.countAt(time)]?.[0] ?? this.end;
  }

  previous(time) {
    let place = this.countAt(time) - 1;
    while (place >= 0 && this.events[place][0] >= time) place--;
    return this.events[place]?.[0] ?? 0;
  }
}

/** Return the position of the first event after a time. `events` must be sorted by time. */
export function firstAfter(events, time) {
  let low = 0;
  let high = events.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (events[middle][0] <= time) low = middle + 1;
    else high = middle;
  }
  return low;
}

// The same as `State.take` in lab/run.py. Members, logs and messages are replaced and never changed: a copy of a
// state can share them.
const CHANGES = {
  member(state, [time, , id, changes]) {
    const before = state.members[id] ?? NEW_MEMBER;
    const member = { ...before, ...changes };
    if ("due" in changes) member.dueSince = time;
    if (member.base > before.base) member.log = before.log.slice(member.base - before.base);
    if (member.base < before.base) member.log = [];
    state.members[id] = member;
  },
  log(state, [, , id, from, entries]) {
    const member = state.members[id] ?? NEW_MEMBER;
    state.members[id] = { ...member, log: [...member.log.slice(0, from - member.base - 1), ...entries] };
  },
  send(state, [time, , id, from, to, arrival, type, fields]) {
    state.flying.set(id, { id, from, to, sent: time, arrival, type, fields, lost: null });
  },
  lost(state, [time, , id, why]) {
    const message = state.flying.get(id);
    if (message) state.flying.set(id, { ...message, lost: { time, why } });
  },
  cluster(state, [, , configuration]) {
    state.cluster = configuration;
  },
  link(state, [, , one, other, condition]) {
    state.links[`${one}-${other}`] = condition;
  },
  client(state, [time, , id, changes]) {
    const request = { ...state.requests.get(id), ...changes, id, time };
    state.requests.delete(id);
    state.requests.set(id, request);
    const finished = [...state.requests.values()].filter(({ outcome }) => outcome !== null);
    for (const { id: old } of finished.slice(0, -REQUESTS_KEPT)) state.requests.delete(old);
  },
  broken(state, [time, , property, text]) {
    state.violation ??= { time, property, text };
  },
};

function forgetArrived(state, time) {
  for (const message of state.flying.values()) {
    if (message.arrival <= time) state.flying.delete(message.id);
  }
}

function copy(state) {
  return {
    ...state,
    members: { ...state.members },
    links: { ...state.links },
    flying: new Map(state.flying),
    requests: new Map(state.requests),
  };
}

/** Return the last index of a member's log. */
export function lastIndex(member) {
  return member.base + member.log.length;
}

/** Return the entry [term, kind, text] at an index, or undefined. */
export function entryAt(member, index) {
  return member.log[index - member.base - 1];
}

/** Return the state of the link between two members: "fine", "slow" or "cut". */
export function linkOf(state, one, other) {
  return state.links[one < other ? `${one}-${other}` : `${other}-${one}`] ?? "fine";
}

/** Return whether a configuration, or a member's own, has a member as a voter or a learner. */
export function lists({ voters, outgoing, learners }, id) {
  return [...voters, ...outgoing, ...learners].includes(id);
}

/** Return the configurations that count: that of a current leader, which may be uncommitted, and the committed one. */
export function configurationsOf(state) {
  const members = Object.values(state.members);
  const latest = Math.max(...members.map(({ term }) => term));
  const leaders = members.filter(({ role, term }) => role === "leader" && term === latest);
  return state.cluster ? [...leaders, state.cluster] : leaders;
}

/** Return whether a member is in the cluster. The member itself may not know: it can miss its own removal. */
export function belongs(state, id) {
  return !state.cluster || configurationsOf(state).some((configuration) => lists(configuration, id));
}

/** Return the ID of the member that leads the latest term, or undefined. */
export function leaderOf(state) {
  const leaders = Object.keys(state.members).map(Number).filter((id) => state.members[id].role === "leader");
  return leaders.sort((one, other) => state.members[other].term - state.members[one].term)[0];
}
