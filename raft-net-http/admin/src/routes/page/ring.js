// Draws the nodes in a ring, their election timers, and the messages between them.
import { $, clock, say, set, svg } from './dom.js';

export const calm = matchMedia('(prefers-reduced-motion: reduce)');

/** How long a mark travels from one node to the next, and how often the leader's ring beats, in milliseconds. */
const TRAVEL = 1100;
const BEAT = 1200;
/** Marks that stand for several entries are rarer than the blocks of the log, so that the picture stays calm. */
export const entriesPerMark = each => (each === 1 ? 1 : each * 4);
/** At most this many marks travel on one way. */
const MARKS_MAX = 8;

const at = (cx, cy, r, degrees) => [cx + r * Math.cos(degrees * Math.PI / 180), cy + r * Math.sin(degrees * Math.PI / 180)];

/** The sizes of the picture: on telephones, on tablets, and on larger screens. */
const sizes = () => {
  if (innerWidth <= 760) return { name: 'small', W: 400, H: 380, cx: 200, cy: 202, R: 140, r: 28 };
  if (innerWidth <= 1180) return { name: 'middle', W: 600, H: 660, cx: 302, cy: 330, R: 160, r: 31 };
  return { name: 'large', W: 860, H: 700, cx: 430, cy: 356, R: 214, r: 36 };
};

/** A closed line of equal depth, as on a sea chart. */
const contour = (cx, cy, r, wide) => {
  const points = [];
  for (let degrees = 0; degrees < 360; degrees += 5) {
    const a = degrees * Math.PI / 180;
    const k = r * (1 + .045 * Math.sin(2 * a + 1) + .035 * Math.sin(3 * a + r / 90) + .018 * Math.sin(5 * a + r / 60));
    points.push(`${(cx + wide * k * Math.cos(a)).toFixed(1)} ${(cy + k * Math.sin(a)).toFixed(1)}`);
  }
  return `M${points.join('L')}Z`;
};

const sea = ({ name, cx, cy, R }) => {
  const lines = [];
  for (let k = 3.5; k > .5; k -= .19) {
    const near = depth => Math.abs(k - depth) < .09;
    const depth = near(1.41) ? 'deep' : near(1.79) || near(.65) ? 'shallow' : '';
    lines.push(svg('path', { class: `contour ${depth}`, d: contour(cx, cy, R * k, name === 'small' ? 1 : 1.08) }));
  }
  const ticks = Array.from({ length: 60 }, (_, n) => {
    const length = n % 5 ? 4 : 8;
    return `M${at(cx, cy, R - length, n * 6).join(' ')}L${at(cx, cy, R + length, n * 6).join(' ')}`;
  });
  return [...lines, svg('path', { class: 'tick', d: ticks.join('') })];
};

/** The way between two nodes. It bends around the text in the middle. `place` returns the point at a part of the way. */
const way = ({ cx, cy, r }, [x, y], [u, v]) => {
  const length = Math.hypot(u - x, v - y) || 1, [nx, ny] = [-(v - y) / length, (u - x) / length];
  const distance = (cx - x) * nx + (cy - y) * ny, margin = (r + 9) / length;
  const bend = Math.abs(distance) < 40 ? (distance > 0 ? -1 : 1) * (75 - Math.abs(distance) / 2) : 0;
  const place = (part, side = 0) => {
    const k = margin + (1 - 2 * margin) * part, off = 4 * k * (1 - k) * bend + 6 * side;
    return [x + (u - x) * k + nx * off, y + (v - y) * k + ny * off];
  };
  return { place, d: `M${Array.from({ length: bend ? 21 : 2 }, (_, n, last = bend ? 20 : 1) => place(n / last).join(' ')).join('L')}` };
};

const diamond = kind => () => svg('path', { class: kind, d: 'M-6 0l6-6l6 6l-6 6z' });
const marks = {
  entry: () => svg('rect', { class: 'entries', x: -4.5, y: -4.5, width: 9, height: 9, rx: 1 }),
  reply: () => svg('circle', { class: 'ack', r: 4 }),
  request: diamond('request'),
  vote: diamond('vote'),
};

export class Ring {
  #open;
  #size;
  #places = new Map();
  #nodes = new Map();
  #links = new Map();
  #flying = [];
  #sent = new Map();
  #layers;

  /** `open` is called with the number of a node when a user selects it. */
  constructor(open) {
    this.#open = open;
  }

  /** Shows the current state. `each` is how many entries a block of the log stands for. */
  update({ words, nodes, each, selected, lost, at }) {
    const ids = Object.keys(words.nodes);
    if (this.#size?.name !== sizes().name || ids.join() !== [...this.#nodes.keys()].join()) this.#draw(ids);
    const { term } = words, candidates = ids.filter(id => words.nodes[id].role === 'candidate');
    say(this.#layers.term, String(term || ''));
    const won = words.story.find(({ election }) => election?.term === term)?.time;
    const since = won ? `since ${clock(won).replace(/:\d\d$/, '')}` : '';
    const state = !words.leader ? (candidates.length ? 'election' : 'no leader') : words.nodes[words.leader]?.role ? since : 'leader is silent';
    say(this.#layers.below, lost ? `at ${clock(at)}` : state);
    for (const id of ids) this.#update(id, words, nodes.get(id), selected === id);
    this.#connect(ids, words, nodes, String(words.leader ?? candidates[0] ?? ''));
    this.#send(words, nodes, each);
    set($('ring'), { 'aria-label': `${lost ? `At ${clock(at)}: ` : ''}${words.summary.headline} Term ${term}.` });
  }

  /** Creates all elements. This happens only if the members or the size of the window change. */
  #draw(ids) {
    const size = this.#size = sizes(), { W, H, cx, cy, R, r, name } = size;
    const layer = (...children) => svg('g', {}, ...children);
    const text = (kind, y) => svg('text', { class: kind, x: cx, y: cy + y });
    const term = text('term', 20), below = text('what', 42), middle = svg('g', { class: 'mid' }, text('what', -27), term, below);
    middle.firstChild.textContent = 'Term';
    this.#layers = { links: layer(), marks: layer(), term, below };
    this.#places.clear(); this.#nodes.clear(); this.#links.clear(); this.#flying = [];
    const start = ids.length === 2 ? 180 : -90;
    ids.forEach((id, n) => this.#places.set(id, at(cx, cy, R, start + 360 / ids.length * n)));
    for (const id of ids) this.#nodes.set(id, this.#node(id, r, name));
    const nodes = [...this.#nodes.values()].map(node => node.group);
    set($('ring'), { viewBox: `0 0 ${W} ${H}` });
    $('ring').replaceChildren(...sea(size), this.#layers.links, this.#layers.marks, middle, ...nodes);
  }

  #node(id, r, size) {
    const [x, y] = this.#places.get(id), circle = (kind, radius) => svg('circle', { class: kind, r: radius });
    const timer = svg('circle', { class: 'timer', r: r + 7, pathLength: 100, transform: 'rotate(-90)' });
    const beat = circle('beat', r + 7), isLeft = x < this.#size.cx - 20, hasRoom = size !== 'small' && this.#places.size < 8;
    const beside = { x: (r + 20) * (isLeft ? -1 : 1), 'text-anchor': isLeft ? 'end' : 'start' };
    const name = svg('text', { class: 'name', y: -3, ...beside }), state = svg('text', { class: 'what', y: 16, ...beside });
    const parts = [circle('halo', r + 12.5), beat, circle('disc', r), circle('track', r + 7), timer, svg('text', { class: 'num', y: 9 }, id)];
    const group = svg('g', { id: `node-${id}`, tabindex: 0, role: 'button', transform: `translate(${x} ${y})` }, ...parts, ...(hasRoom ? [name, state] : []));
    group.addEventListener('click', () => this.#open(id));
    group.addEventListener('keydown', event => {
      if (event.key !== 'Enter' && event.key !== ' ') return;
      event.preventDefault();
      this.#open(id);
    });
    return { group, timer, beat, name, state, full: 0, left: null };
  }

  #update(id, { nodes }, known, isSelected) {
    const node = this.#nodes.get(id), { role, state, has_problem } = nodes[id];
    set(node.group, { class: `node ${role || 'down'} ${isSelected ? 'selected' : ''}`, 'aria-label': `Node ${id}, ${role || 'down'}: ${state}`, 'aria-pressed': isSelected });
    say(node.name, role && this.#size.name === 'large' ? `Node ${id}, ${role}` : `Node ${id}`);
    const left = role ? known?.status.election_in_ms ?? null : null;
    // Each heartbeat sets the timer back. If a timer is far below its usual value, no heartbeats arrive.
    node.full = left === null ? node.full : Math.max(left, node.full * .98);
    Object.assign(node, { left, at: known?.at ?? 0 });
    const short = this.#size.name === 'middle' ? state.replace(/ entr(y|ies)/, '') : state;
    say(node.state, calm.matches && left !== null && !has_problem ? `${short}, timer ${Math.round(node.full / 50) * 50} ms` : short);
    set(node.state, { class: `what ${has_problem ? 'bad' : ''}` });
  }

  /** Draws the lines from the leader or the candidate to all others. */
  #connect(ids, { nodes: words }, nodes, hub) {
    for (const id of ids) {
      const key = hub && id !== hub ? `${hub}-${id}` : '';
      if (this.#links.get(id)?.key !== key) {
        this.#links.get(id)?.path.remove();
        this.#links.delete(id);
        if (!key || !this.#places.has(hub)) continue;
        const link = way(this.#size, this.#places.get(hub), this.#places.get(id));
        const path = svg('path', { d: link.d });
        this.#layers.links.append(path);
        this.#links.set(id, { key, path });
      }
      const contact = nodes.get(hub)?.status.peers[id]?.last_contact_ms;
      const isCut = !words[id].role || !words[hub]?.role || contact > 1000;
      if (key) set(this.#links.get(id).path, { class: `link ${isCut ? 'cut' : ''}` });
    }
  }

  /** Sends a mark to each node that has stored more entries. */
  #send({ leader }, nodes, each) {
    const peers = nodes.get(String(leader))?.status.peers ?? {};
    for (const [id, { match_index }] of Object.entries(peers)) {
      const key = `${id} ${each}`, now = Math.ceil(match_index / entriesPerMark(each)), before = this.#sent.get(key) ?? now;
      // A new leader does not know yet what the others have, so the number can fall.
      this.#sent.set(key, Math.max(before, now));
      // At first, marks stand for far too few entries.
      const count = now - before > 30 ? 0 : Math.min(now - before, 2);
      for (let n = 0; n < count; n++) this.fly('entry', String(leader), id, n * 120);
    }
  }

  /** Lets a mark travel from one node to another. */
  fly(kind, from, to, delay = 0) {
    const places = [this.#places.get(from), this.#places.get(to)], key = `${from}-${to}`;
    if (calm.matches || !places.every(Boolean) || this.#flying.filter(mark => mark.key === key).length >= MARKS_MAX) return;
    const { place } = way(this.#size, ...places);
    this.#flying.push({ kind, from, to, key, place, element: marks[kind](), began: performance.now() + delay });
  }

  /** Removes all marks, and forgets what was sent. */
  clear() {
    for (const { element } of this.#flying) element.remove();
    this.#flying = [];
    this.#sent.clear();
  }

  /** Moves everything that moves. */
  frame(now) {
    const flying = this.#flying;
    this.#flying = [];
    for (const mark of flying) {
      const k = (now - mark.began) / TRAVEL;
      if (k >= 1) {
        mark.element.remove();
        if (mark.kind === 'entry') this.fly('reply', mark.to, mark.from);
        continue;
      }
      this.#flying.push(mark);
      if (k < 0) continue;
      // Marks in one direction travel beside those in the other one.
      const [x, y] = mark.place(k, 1);
      mark.element.setAttribute('transform', `translate(${x.toFixed(1)} ${y.toFixed(1)})`);
      if (!mark.element.isConnected) this.#layers.marks.append(mark.element);
    }
    const beat = now % BEAT / BEAT;
    const longest = Math.max(...[...this.#nodes.values()].map(node => node.full), 1) * 1.1;
    for (const { group, timer, beat: ring, full, left, at } of this.#nodes.values()) {
      if (group.classList.contains('leader')) {
        const r = this.#size.r + 7 + 10 * beat;
        set(ring, { r: r.toFixed(1), opacity: (.7 * (1 - beat)).toFixed(2) });
        continue;
      }
      const isReset = left > full * .7;
      const part = left === null ? 0 : isReset ? full * (1 - .16 * beat) : Math.max(0, left - (now - at));
      set(timer, { 'stroke-dasharray': `${(100 * part / longest).toFixed(1)} 100` });
    }
  }
}
