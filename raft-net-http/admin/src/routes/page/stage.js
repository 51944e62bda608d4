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
    const start = () => {
      const state = { term: view.words.term, leader: null, cut: [], nodes: Object.fromEntries(ids.map(id => [id, [view.words.nodes[id]?.role === 'learner' ? 'learner' : 'follower', '']])) };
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
    const words = { summary: { headline: $('scene-name').textContent }, story: [], nodes: {}, leader: state.leader, term: state.term };
    const nodes = new Map();
    for (const [id, [role, text]] of Object.entries(state.nodes)) {
      words.nodes[id] = { role, state: text, has_problem: !role };
      const isFar = other => state.cut.includes(other) !== state.cut.includes(id);
      const peers = Object.fromEntries(Object.keys(state.nodes).map(other => [other, { last_contact_ms: isFar(other) ? 1e5 : 0 }]));
      nodes.set(id, { at: 0, status: { peers, election_in_ms: null } });
    }
    this.#ring.update({ ...view, words, nodes, lost: null });
    for (const mark of marks) this.#ring.fly(...mark);
  }
}

/** Shows an election that has really happened, with its real order of votes. A node has a label only if its events prove it. */
export const replay = ({ leader, previous, lost_by, term, started, votes, won }, ids) => {
  const candidate = String(leader), others = ids.filter(id => id !== candidate), old = String(previous);
  const factor = REPLAY / Math.max(1, won - started), at = time => 1500 + (time - started) * factor;
  const isTransfer = !lost_by.length && old in votes;
  const before = Object.fromEntries(lost_by.map(id => [id, ['follower', 'hears no leader']]));
  if (isTransfer) before[old] = ['leader', 'hands over'];
  else if (previous !== null && lost_by.length) before[old] = old in votes || old === candidate ? ['follower', 'no longer leads'] : ['', 'is not heard'];
  const scene = [
    [0, { term: term - 1, leader: isTransfer ? previous : null, ...before }],
    [1500, { term, leader: null, ...isTransfer && { [old]: ['follower', 'hands over'] }, [candidate]: ['candidate', 'asks for votes'] }, others.map(id => ['request', candidate, id])],
    ...Object.entries(votes).map(([id, time]) => [at(time), { [id]: ['follower', `votes for node ${leader}`] }, [['vote', id, candidate]]]),
    [at(won), { leader, [candidate]: ['leader', 'has a majority'] }],
    [at(won) + 1000],
  ];
  return { title: `Replay, ${Math.round(factor).toLocaleString('en')} times slower`, scene };
};
