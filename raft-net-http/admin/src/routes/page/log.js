// Draws the log of each node as a row of blocks.
import { $, clock, html, number, say, set } from './dom.js';

const BLOCKS = 40;
/** On a narrow screen, the others are hidden. */
const BLOCKS_NARROW = 26;
/** At most this many blocks may pass per second. */
const PER_SECOND = 4;

/** Returns how many entries a block stands for: 1, 2, 4, and so on. It changes only if it must. */
export const entriesPerBlock = (before, rate) => {
  let each = before;
  while (rate / each > PER_SECOND) each *= 2;
  while (each > 1 && rate / each < PER_SECOND / 5) each /= 2;
  return each;
};

const rows = new Map();

/** Creates the row of a node. `open` is called when somebody asks for more about the node. */
const create = (id, open) => {
  const chip = html('span', { class: 'chip' }, id), role = html('small');
  const snapshot = html('span', { class: 'snap' }, 'snapshot');
  const blocks = Array.from({ length: BLOCKS }, () => html('i'));
  const strip = html('div', { class: 'strip', 'aria-hidden': true }, snapshot, ...blocks);
  const gap = html('td', { class: 'gap' });
  const more = html('button', { 'aria-label': `More about node ${id}` }, '···');
  more.addEventListener('click', () => open(id));
  const head = html('th', { scope: 'row' }, chip, `Node ${id}`, role);
  const row = html('tr', {}, head, html('td', { class: 'bars' }, strip), gap, html('td', { class: 'more' }, more));
  return { row, role, snapshot, blocks, gap };
};

export const showLogs = ({ words, nodes, each, lost, at }, open) => {
  const ids = Object.keys(words.nodes);
  if (ids.join() !== [...rows.keys()].join()) {
    rows.clear();
    for (const id of ids) rows.set(id, create(id, open));
    $('logs').replaceChildren(html('tbody', {}, ...[...rows.values()].map(({ row }) => row)));
  }
  const all = ids.map(id => nodes.get(id)?.status).filter(Boolean);
  const last = Math.max(...all.map(status => status.last_index), 0);
  const committed = Math.max(...all.map(status => status.commit_index), 0);
  const visible = innerWidth <= 760 ? BLOCKS_NARROW : BLOCKS;
  const first = Math.max(0, Math.ceil(last / each) - visible);
  for (const id of ids) {
    const { row, role, snapshot, blocks, gap } = rows.get(id), said = words.nodes[id], { status } = nodes.get(id) ?? {};
    const stored = status?.flushed_index ?? 0, start = status?.first_index ?? 1;
    set(row, { class: said.role || 'down' });
    say(role, said.role || 'down');
    say(gap, said.role ? said.state : 'unknown');
    set(gap, { class: `gap ${said.role && said.has_problem ? 'bad' : ''}` });
    snapshot.hidden = start <= 1;
    blocks.forEach((block, n) => {
      const from = (first + n) * each + 1, to = Math.min(from + each - 1, last);
      const kind = from > last ? 'later' : stored < from ? (said.has_problem ? 'none' : 'later') : to < start ? 'old' : to > Math.min(stored, committed) ? 'disk' : '';
      if (block.className !== kind) block.className = kind;
    });
  }
  say($('log-name'), lost ? `The log on each node at ${clock(at)}` : 'The log on each node');
  const size = each === 1 ? 'one entry' : `${number(each)} entries`;
  say($('log-key'), `${number(last)} ${last === 1 ? 'entry' : 'entries'} so far. Each block is ${size}. Strongly coloured blocks are stored on a majority of nodes.`);
};
