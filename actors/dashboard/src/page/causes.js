// Connects the events of a trace by cause and effect, and finds those of one command.

// How many steps a side branch is followed for: to another replica's disk, and back.
const BRANCH_STEPS = 5;
const STEPS_MAX = 120;

/** The machine of an actor: `n3` for `n3.1/g1/raft`. */
export const nodeOf = (actor) => actor?.match(/^n\d+/)?.[0];
export const roleOf = (actor) => actor?.slice(actor.lastIndexOf("/") + 1);
const groupOf = (actor) => actor?.match(/\/(g\d+)\//)?.[1];
export const isAnswer = ({ kind }) => kind === "WriteAnswered" || kind === "ReadAnswered";

function add(map, key, value) {
  if (map.has(key)) map.get(key).push(value);
  else map.set(key, [value]);
}

export class Trace {
  /** The events, each after its cause. */
  events = [];
  #causes = new Map();
  #effects = new Map();

  constructor(events) {
    const byId = new Map(events.map((event) => [`${nodeOf(event.actor)} ${event.id}`, event]));
    const senders = new Map();
    const byTime = events.toSorted((one, other) => one.at_us - other.at_us || one.id - other.id);
    for (const event of byTime) event.sent?.forEach(([, , wire]) => add(senders, wire, event));
    for (const event of byTime) {
      // A message may be sent several times. The last one before it arrived is the likeliest.
      const sent = senders.get(event.wire);
      const cause = sent?.findLast(({ at_us }) => at_us <= event.at_us) ?? byId.get(`${nodeOf(event.actor)} ${event.cause}`) ?? (sent?.length === 1 ? sent[0] : undefined);
      if (!cause) continue;
      this.#causes.set(event, cause);
      add(this.#effects, cause, event);
    }
    // The clocks of two machines differ, so an effect may seem older than its cause.
    const placed = new Set();
    for (const event of byTime) {
      const chain = [];
      for (let next = event; next && !placed.has(next); next = this.cause(next)) {
        placed.add(next);
        chain.push(next);
      }
      this.events.push(...chain.reverse());
    }
  }

  cause = (event) => this.#causes.get(event);
  effects = (event) => this.#effects.get(event) ?? [];

  /** The messages of a step to other nodes that no step has handled. */
  unreceived = (event) => (event.sent ?? []).filter(([, , wire]) => !this.effects(event).some((effect) => effect.wire === wire));

  /** The steps of a command, those among them that its answer has waited for, and whether the trace lacks some. */
  follow(answer) {
    const began = answer.at_us - answer.wait_us;
    const place = new Map(this.events.map((event, place) => [event, place]));
    const near = (event, step, fits) => {
      for (let at = place.get(event) + step; this.events[at]; at += step) if (fits(this.events[at])) return this.events[at];
    };
    const path = new Set();
    // Back from the answer. A timer has no cause, but its actor's step before has set it.
    for (let event = answer; event && path.size < STEPS_MAX; ) {
      const { actor, at_us, run_us, client } = event;
      const isEarlier = nodeOf(actor) === nodeOf(answer.actor) && at_us + run_us < began;
      if (isEarlier || (client !== undefined && client !== answer.client)) break;
      path.add(event);
      event = this.cause(event) ?? (event.kind === "Timer" ? near(event, -1, (one) => one.actor === actor) : undefined);
    }
    const steps = new Set(path);
    const group = [...path].map(({ actor, from }) => groupOf(actor) ?? groupOf(from)).find(Boolean);
    const isOurs = (event) => event.client === undefined && [undefined, group].includes(groupOf(event.actor));
    const first = [...path].at(-1);
    const branch = (event, left) => {
      for (const effect of this.effects(event)) {
        if (left === 0 || steps.size >= STEPS_MAX || steps.has(effect) || !isOurs(effect)) continue;
        steps.add(effect);
        branch(effect, left - 1);
      }
    };
    path.forEach((event) => branch(event, BRANCH_STEPS));
    // Forward from the socket, until it joins a batch. An actor passes on what it has collected when it flushes.
    const inputs = this.events.filter(({ kind, actor, client }) => kind === "Input" && actor === answer.actor && client === answer.client);
    let event = inputs.findLast(({ at_us }) => at_us <= began + 50);
    const isBroken = !event || (first.at_us > event.at_us && (first.cause ?? first.wire) !== undefined && !this.cause(first));
    for (let left = 8; event && left > 0; left -= 1) {
      const { actor } = event;
      path.add(event);
      steps.add(event);
      if (roleOf(actor) === "rsm") break;
      event = this.effects(event).find(isOurs) ?? near(event, 1, (one) => one.actor === actor && one.kind === "Flush");
    }
    return { steps: [...steps].sort((one, other) => place.get(one) - place.get(other)), path, isBroken };
  }
}
