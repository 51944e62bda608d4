// Plays elections and explanations in slow motion, in the place of the live picture.
import { $, say } from './dom.js';

/** How long a replay lasts, in milliseconds. */
const REPLAY = 5000;
const PAUSE = 1500;

/**
 * A scene is a list of frames: `[time, changes, marks]`. The changes contain the new `term` or `leader`, the nodes
 * that are `cut` off, and by the number of a node its new role and state. Marks are `[kind, from, to]`.
 */
export class Stage {
  #ring;
  #timers = [];
  isPlaying = false;

  constructor(ring) {
    this.#ring = ring;
  }

  /** Plays a scene again and again. `view` is the live picture, and `title` says what this is. */
  play(view, { title, scene }) {
    this.stop();
    this.isPlaying = true;
    $('scene').hidden = false;
    $('key').hidden = true;
    say($('scene-name'), title);
    const ids = Object.keys(view.words.nodes), [length] = scene.at(-1);
    const term = Math.max(...[...view.nodes.values()].map(({ status }) => status.term));
    const start = () => {
      const state = { term, leader: null, cut: [], nodes: Object.fromEntries(ids.map(id => [id, ['follower', 'up to date']])) };
      for (const frame of scene) this.#timers.push(setTimeout(() => this.#show(view, state, frame), frame[0]));
    };
    this.#ring.clear();
    start();
    this.#timers.push(setInterval(start, length + PAUSE));
  }

  stop() {
    this.#timers.forEach(clearTimeout);
    this.#timers = [];
    if (this.isPlaying) this.#ring.clear();
    this.isPlaying = false;
    $('scene').hidden = true;
    $('key').hidden = false;
  }

  #show(view, state, [, changes = {}, marks = []]) {
    for (const [name, value] of Object.entries(changes)) {
      if (name in state) state[name] = value;
      else state.nodes[name] = value;
    }
    const words = structuredClone(view.words), nodes = new Map();
    words.leader = state.leader;
    for (const [id, [role, text]] of Object.entries(state.nodes)) {
      Object.assign(words.nodes[id], { role, state: text, has_problem: !role });
      const isFar = other => state.cut.includes(other) !== state.cut.includes(id);
      const peers = Object.fromEntries(Object.keys(state.nodes).map(other => [other, { last_contact_ms: isFar(other) ? 1e5 : 0 }]));
      nodes.set(id, { at: 0, status: { role, term: state.term, peers, election_in_ms: null } });
    }
    this.#ring.update({ ...view, words, nodes });
    for (const mark of marks) this.#ring.fly(...mark);
  }
}

/** Shows an election that has really happened, with its real order of votes. */
export const replay = ({ leader, previous, term, started, votes, won }, ids) => {
  const candidate = String(leader), others = ids.filter(id => id !== candidate);
  const factor = REPLAY / Math.max(1, won - started), at = time => 1500 + (time - started) * factor;
  const isGone = id => id === String(previous) && !(id in votes);
  const before = Object.fromEntries(others.map(id => [id, isGone(id) ? ['', 'does not respond'] : ['follower', 'hears no leader']]));
  const scene = [
    [0, { term: term - 1, leader: null, [candidate]: ['follower', 'hears no leader'], ...before }],
    [1500, { term, [candidate]: ['candidate', 'asks for votes'] }, others.map(id => ['request', candidate, id])],
    ...Object.entries(votes).map(([id, time]) => [at(time), { [id]: ['follower', `votes for node ${leader}`] }, [['vote', id, candidate]]]),
    [at(won), { leader, [candidate]: ['leader', 'has a majority'] }],
    [at(won) + 1000],
  ];
  return { title: `Replay, ${Math.round(factor).toLocaleString('en')} times slower`, scene };
};
