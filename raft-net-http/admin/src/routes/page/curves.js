// Draws what has changed since the page was opened.
import { $, html, number, say, set, svg } from './dom.js';

const HEIGHT = 128, TOP = 24, BASE = 106;
/** There is one value per second. The picture first shows one minute, later two, and then five. */
const MINUTES = [1, 2, 5], SECONDS_MAX = 300;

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
export const sample = ({ words, nodes }) => {
  const peers = Object.values(nodes.get(String(words.leader))?.status.peers ?? {}), times = words.write_times ?? {};
  const milliseconds = Object.fromEntries(['apply_us', 'flush_us'].map(key => [key, (times[key] ?? 0) / 1000]));
  samples.push({ rate: words.entries_per_second, lag: Math.max(0, ...peers.map(peer => peer.lag)), ...milliseconds });
  if (samples.length > SECONDS_MAX) samples.shift();
  for (const event of events) event.age += 1;
};

/** Marks a moment in all curves. */
export const mark = text => events.push({ text, age: 0 });

const create = name => {
  const value = html('span'), under = svg('path', { class: 'under' }), curve = svg('path', { class: 'curve' });
  const text = (x, y, anchor) => svg('text', { class: 'small', x, y, 'text-anchor': anchor });
  const top = text(0, 19, 'end'), since = text(0, HEIGHT - 4, 'start'), now = text(0, HEIGHT - 4, 'end');
  const grid = svg('path', { class: 'grid' }), marks = svg('g');
  const picture = svg('svg', { 'aria-hidden': 'true' }, grid, under, curve, marks, top, since, now);
  now.textContent = 'now';
  const figure = html('figure', {}, html('figcaption', {}, html('b', {}, name), value), picture);
  return { figure, value, under, curve, top, since, now, grid, marks, picture };
};

export const showCurves = () => {
  if (!figures.size) {
    for (const [key, name] of CURVES) figures.set(key, create(name));
    $('curves').replaceChildren(...[...figures.values()].map(({ figure }) => figure));
  }
  const minutes = MINUTES.find(each => samples.length <= each * 60), seconds = minutes * 60;
  const W = Math.floor($('curves').firstChild.clientWidth), step = W / (seconds - 1);
  const x = age => (W - age * step).toFixed(1);
  for (const [key, , words, least] of CURVES) {
    const { value, under, curve, top, since, now, grid, marks, picture } = figures.get(key);
    const values = samples.map(each => each[key]), limit = round(Math.max(least, ...values));
    const y = each => (BASE - (BASE - TOP) * each / limit).toFixed(1);
    const points = values.map((each, n) => `${x(values.length - 1 - n)} ${y(each)}`).join('L');
    say(value, words(values.at(-1) ?? 0));
    set(picture, { viewBox: `0 0 ${W} ${HEIGHT}` });
    set(grid, { d: `M0 ${BASE}H${W}M0 ${TOP}H${W}` });
    set(curve, { d: points && `M${points}` });
    set(under, { d: points && `M${x(values.length - 1)} ${BASE}L${points}V${BASE}Z` });
    set(top, { x: W }); set(now, { x: W });
    say(top, number(limit)); say(since, `${minutes} min ago`);
    marks.replaceChildren(...events.filter(({ age }) => age < seconds).slice(-3).flatMap(({ text, age }) => {
      const label = svg('text', { class: 'small event', x: x(age) - 5, y: 36, 'text-anchor': 'end' }, text);
      return [svg('path', { class: 'mark', d: `M${x(age)} ${TOP}V${BASE}` }), ...(key === 'rate' && W - age * step > 90 ? [label] : [])];
    }));
  }
};
