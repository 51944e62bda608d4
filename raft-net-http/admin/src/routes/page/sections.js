// Draws the sections of the overview: what is unavailable, machines, groups, shards and moves.
import { $, frameworkVersion, html, number, say, svg, withCode } from './dom.js';
import { showOutboxes } from './outboxes.js';
import { patch } from './patch.js';

/** A longer list shows the rest on demand. */
const LIST_MAX = 12;
/** Up to this many shards, each block shows its number. */
const NUMBERED_MAX = 256;

export const joined = (items, separator) => items.flatMap((item, n) => (n ? [separator, item] : [item]));
const count = (amount, noun) => `${number(amount)} ${noun}${amount === 1 ? '' : 's'}`;
const tally = (all, noun, out) => `${count(all, noun)}${out ? `, ${number(out)} unavailable` : ''}.`;
const named = (noun, ids) => `${noun}${ids.length === 1 ? '' : 's'} ${ids.join(', ')}`;
const isOut = group => group.failures_tolerated === null;

/** Returns the URL of a node's dashboard, or `null` if browsers may reach the nodes at other addresses than peers do. */
export const pageOf = ({ machines, collected_by }, node) => {
  const addressOf = id => machines.find(machine => machine.id === id)?.address;
  const isKnown = addressOf(collected_by) === location.host.replace('localhost', '127.0.0.1');
  return isKnown && addressOf(node) ? `${location.protocol}//${addressOf(node)}/raft/` : null;
};

/** Returns a link to the page of a group, or only the text if no node can show it. */
const groupLink = (cluster, { id, shown_by }, text) => {
  const page = shown_by === cluster.collected_by ? '' : pageOf(cluster, shown_by);
  return page === null ? html('b', { 'data-key': id }, text) : html('a', { 'data-key': id, href: `${page}?group=${id}` }, text);
};

/** Returns "0–3", "7", "9" for these sorted numbers. */
const ranges = ids => {
  const runs = [];
  for (const id of ids) {
    if (runs.at(-1)?.at(-1) === id - 1) runs.at(-1).push(id);
    else runs.push([id]);
  }
  return runs.flatMap(run => (run.length > 2 ? [`${run[0]}–${run.at(-1)}`] : run.map(String)));
};

const shortened = items => {
  if (items.length <= LIST_MAX) return joined(items, ', ');
  const rest = html('details', {}, html('summary', {}, 'and more'), html('p', {}, ...joined(items.slice(LIST_MAX), ', ')));
  return [...joined(items.slice(0, LIST_MAX), ', '), ' ', rest];
};

// ---- the verdict
const showUnavailable = cluster => {
  const { machines, groups, shards, unavailable_shards } = cluster;
  const row = (noun, ids, all, items) => ids.length && html('div', { 'data-key': noun },
    html('dt', {}, html('b', {}, number(ids.length)), ` of ${count(all.length, noun)}`),
    html('dd', {}, `${noun === 'machine' ? 'node' : noun}${ids.length === 1 ? '' : 's'} `, ...shortened(items)));
  const dead = groups.filter(isOut), silent = machines.filter(machine => machine.is_unavailable);
  const rows = [
    row('shard', unavailable_shards, shards, ranges(unavailable_shards)),
    row('group', dead, groups, dead.map(group => groupLink(cluster, group, String(group.id)))),
    row('machine', silent, machines, silent.map(({ id }) => String(id))),
  ].filter(Boolean);
  patch($('unavailable'), rows);
  $('outage').hidden = !rows.length;
};

const showAdvice = ({ health }) => {
  const messages = [health.summary.advice, ...health.problems.map(({ message }) => message)].filter(Boolean);
  patch($('advice'), messages.map(text => html('li', { 'data-key': text }, ...withCode(text))));
  $('next').hidden = !messages.length;
};

const showTotals = ({ machines, groups, shards, moves }) => {
  const total = (target, amount, text) => html('a', { href: `#${target}-name` }, html('b', {}, number(amount)), ` ${text}${amount === 1 ? '' : 's'}`);
  const moving = moves.flatMap(move => move.shards).length;
  patch($('totals'), [
    total('machines', machines.length, 'machine'),
    total('groups', groups.length, 'group'),
    ...shards?.length ? [total('shards', shards.length, 'shard'), total('moves', moving, 'move')] : [],
  ]);
  $('totals').hidden = !$('next').hidden;
};

// ---- machines and groups
const showMachines = ({ machines, shards, health }) => {
  const columns = ['Replicas', 'Leaders', ...shards?.length ? ['Shards'] : []];
  const amount = (machine, column) => {
    const name = column.toLowerCase(), most = Math.max(1, ...machines.map(other => other[name]));
    const bar = svg('svg', { 'aria-hidden': true }, svg('rect', { width: `${100 * machine[name] / most}%`, height: '100%', rx: 1.5 }));
    return html('td', { class: 'amount', 'data-name': name }, html('div', {}, html('span', {}, number(machine[name])), bar));
  };
  const row = machine => {
    const { id, address, problems, error, replicas, is_unavailable } = machine;
    const state = problems.join(', ') || (replicas ? 'works' : error ? 'does not respond, and is in no known group' : 'is in no group');
    return html('tr', { 'data-key': id, class: is_unavailable ? 'down' : '' },
      html('th', { scope: 'row' }, html('span', { class: 'chip', 'aria-hidden': true }, String(id)), `Node ${id}`),
      html('td', { class: 'address' }, address),
      html('td', { class: 'framework' }, frameworkVersion(health.framework_versions?.[id])),
      html('td', { class: problems.length || error ? 'state bad' : 'state', title: error ?? '' }, state),
      ...columns.map(column => amount(machine, column)));
  };
  const head = html('tr', {}, ...['Node', 'Address', 'Framework', 'State', ...columns].map(name => html('th', { scope: 'col' }, name)));
  patch($('machines'), [html('thead', {}, head), html('tbody', {}, ...machines.map(row))]);
  say($('machines-note'), tally(machines.length, 'machine', machines.filter(machine => machine.is_unavailable).length));
};

const showGroups = cluster => {
  const { groups, shards, health, collected_by } = cluster;
  const chip = ({ id, role, problem }) => {
    const text = [`Node ${id}`, role, problem].filter(Boolean).join(', ');
    return html('span', { 'data-key': id, class: `chip ${role} ${problem ? 'down' : ''}`, role: 'img', 'aria-label': text, title: text }, String(id));
  };
  const tile = group => {
    const { id, members, shown_by, failures_tolerated: spare } = group;
    const content = !shards ? '' : id === 0 ? 'shard map' : count(group.shards, 'shard');
    const state = isOut(group) ? 'unavailable' : spare ? `can lose ${count(spare, 'node')}` : 'cannot lose a voter';
    const place = [null, collected_by].includes(shown_by) ? [] : [html('p', {}, `page on node ${shown_by}`)];
    return html('li', { 'data-key': id, class: `${isOut(group) ? 'out' : ''} ${members.length > 5 ? 'large' : ''}`, title: health.groups[id] ?? '' },
      html('h3', {}, groupLink(cluster, group, `Group ${id}`), ' ', html('small', {}, content)),
      html('div', {}, ...members.map(chip)),
      html('p', { class: spare === 0 && health.groups[id] ? 'bad' : '' }, state), ...place);
  };
  patch($('groups'), groups.map(tile));
  say($('groups-note'), tally(groups.length, 'group', groups.filter(isOut).length));
};

// ---- shards and moves
/** Returns the state of each shard, as classes and as a sentence. */
const describeShards = ({ shards, unavailable_shards, moves }) => {
  const out = new Set(unavailable_shards), next = new Map(moves.flatMap(move => move.shards.map(shard => [shard, move.to])));
  return shards.map((group, shard) => ({
    classes: `shard ${out.has(shard) ? 'out' : ''} ${next.has(shard) ? 'moving' : ''}`,
    text: `Shard ${shard} is in group ${group}.${next.has(shard) ? ` It is moving to group ${next.get(shard)}.` : ''}${out.has(shard) ? ' It is unavailable.' : ''}`,
  }));
};

export const showFound = cluster => {
  const typed = $('find').value.trim(), found = /^\d+$/.test(typed) && describeShards(cluster)[Number(typed)];
  say($('found'), !typed ? '' : found ? found.text : `Enter a number from 0 to ${cluster.shards.length - 1}.`);
};

let drawnShards = '';
const showShards = cluster => {
  const { shards, unavailable_shards, moves } = cluster, isNumbered = shards.length <= NUMBERED_MAX;
  // Thousands of blocks are the expensive part of the page.
  const wanted = JSON.stringify([shards, unavailable_shards, moves]);
  if (wanted === drawnShards) return;
  drawnShards = wanted;
  $('shards').classList.toggle('numbered', isNumbered);
  const block = ({ classes, text }, shard) => html('i', { class: classes, title: text }, ...isNumbered ? [String(shard)] : []);
  patch($('shards'), describeShards(cluster).map(block));
  say($('shards-note'), tally(shards.length, 'shard', unavailable_shards.length));
  showFound(cluster);
};

const showMoves = ({ moves }) => {
  patch($('moves'), moves.map(({ from, to, shards, waits_for }) => html('li', { 'data-key': `${from} ${to}` },
    html('b', {}, `From group ${from} to group ${to}`),
    html('div', {}, shards.length === 1 ? 'shard ' : 'shards ', ...shortened(ranges(shards))),
    html('span', { class: waits_for.length ? 'bad' : '' }, waits_for.length ? `waits for ${named('group', waits_for)}` : 'in progress'))));
  const moving = moves.flatMap(move => move.shards).length;
  say($('moves-note'), moving ? `${count(moving, 'shard')} ${moving === 1 ? 'is' : 'are'} moving.` : 'No shard is moving.');
};

export const showSections = cluster => {
  const hasMap = Boolean(cluster.shards?.length);
  const sections = [showUnavailable, showAdvice, showTotals, showMachines, showGroups, ...hasMap ? [showShards, showMoves] : []];
  for (const show of sections) show(cluster);
  showOutboxes(cluster.outboxes);
  for (const section of document.querySelectorAll('.sharded')) section.hidden = !hasMap;
  $('sections').hidden = false;
};
