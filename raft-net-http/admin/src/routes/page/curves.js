// Draws what has changed since the page was opened.
import { $, clock, html, number, say, set, svg } from './dom.js';

const HEIGHT = 128, TOP = 24, BASE = 106;
/** There is one value per second. The picture first shows one minute, later two, and then five. */
const MINUTES = [1, 2, 5], SECONDS_MAX = 300;

/** A longer pause between two values is a gap in the curve, in milliseconds. */
const GAP = 2500;
/** The room for the label of a mark, in pixels. */
const LABEL = 90;

const samples = [];
const events = [];
const figures = new Map();

const time = value => (value ? `${value.toFixed(1)} ms` : 'no writes');
const entries = value => (value === 1 ? '1 entry' : value ? `${number(value)} entries` : 'none');

const CURVES = [
  ['rate', 'Entries per second', value => number(value), 10],
  ['lag', 'Furthest behind', entries, 10],
  ['apply_us', 'Write latency', time, 1],
  ['flush_us', 'Leader’s disk latency', time, 1],
];

/** The next number of the form 1, 2 or 5 times a power of ten. */
const round = value => {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 5, 10].find(step => step * power >= value);
};

/** Adds one value per second. */
export const sample = ({ words, nodes, at }) => {
  const peers = Object.values(nodes.get(String(words.leader))?.status.peers ?? {}), times = words.write_times ?? {};
  const milliseconds = Object.fromEntries(['apply_us', 'flush_us'].map(key => [key, (times[key] ?? 0) / 1000]));
  // Only a leader knows how far the others are.
  const lag = words.nodes[words.leader]?.role === 'leader' ? Math.max(0, ...peers.map(peer => peer.lag)) : null;
  samples.push({ at, rate: words.entries_per_second, lag, ...milliseconds });
  while (at - samples[0].at >= SECONDS_MAX * 1000) samples.shift();
};

/** Marks a moment in all curves. */
export const mark = text => events.push({ text, at: Date.now() });

const create = name => {
  const value = html('span'), under = svg('path', { class: 'under' }), curve = svg('path', { class: 'curve' });
  const text = (x, y, anchor) => svg('text', { class: 'small', x, y, 'text-anchor': anchor });
  const top = text(0, 19, 'end'), since = text(0, HEIGHT - 4, 'start'), now = text(0, HEIGHT - 4, 'end');
  const grid = svg('path', { class: 'grid' }), marks = svg('g');
  const picture = svg('svg', { 'aria-hidden': 'true' }, grid, under, curve, marks, top, since, now);
  const figure = html('figure', {}, html('figcaption', {}, html('b', {}, name), value), picture);
  return { figure, value, under, curve, top, since, now, grid, marks, picture };
};

/** Splits the samples where the page had no data. */
const runs = key => {
  const all = [];
  for (const each of samples.filter(it => it[key] !== null)) {
    if (each.at - all.at(-1)?.at(-1).at < GAP) all.at(-1).push(each);
    else all.push([each]);
  }
  return all;
};

export const showCurves = ({ lost, at: end }) => {
  if (!figures.size) {
    for (const [key, name] of CURVES) figures.set(key, create(name));
    $('curves').replaceChildren(...[...figures.values()].map(({ figure }) => figure));
  }
  const minutes = MINUTES.find(each => end - (samples[0]?.at ?? end) <= each * 60000) ?? MINUTES.at(-1);
  const W = Math.floor($('curves').firstChild.clientWidth), x = at => Math.round(10 * W * (1 - (end - at) / minutes / 60000)) / 10;
  const recent = events.filter(({ at }) => x(at) >= 0 && x(at) <= W).slice(-3);
  for (const [key, , words, least] of CURVES) {
    const { value, under, curve, top, since, now, grid, marks, picture } = figures.get(key);
    const limit = round(Math.max(least, ...samples.map(each => each[key]))), last = samples.at(-1)?.[key] ?? null;
    const line = run => run.map(each => `${Math.max(0, x(each.at))} ${(BASE - (BASE - TOP) * each[key] / limit).toFixed(1)}`).join('L');
    say(value, last === null ? 'unknown' : words(last));
    set(picture, { viewBox: `0 0 ${W} ${HEIGHT}` });
    set(grid, { d: `M0 ${BASE}H${W}M0 ${TOP}H${W}` });
    set(curve, { d: runs(key).map(run => `M${line(run)}`).join('') });
    set(under, { d: runs(key).map(run => `M${Math.max(0, x(run[0].at))} ${BASE}L${line(run)}V${BASE}Z`).join('') });
    set(top, { x: W }); set(now, { x: W });
    say(top, number(limit)); say(now, lost ? clock(end) : 'now'); say(since, `${minutes} min ${lost ? 'earlier' : 'ago'}`);
    // Each label has its own line, so that close marks stay readable.
    marks.replaceChildren(...recent.flatMap(({ text, at }, n) => {
      const label = svg('text', { class: 'small event', x: x(at) - 5, y: 36 + 15 * n, 'text-anchor': 'end' }, text);
      return [svg('path', { class: 'mark', d: `M${x(at)} ${TOP + 15 * n}V${BASE}` }), ...(key === 'rate' && x(at) > LABEL ? [label] : [])];
    }));
  }
};
