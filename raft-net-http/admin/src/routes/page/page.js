// Shows the state of a cluster, and lets an operator change it. All sentences about the cluster come from the node.
import { mark, sample, showCurves } from './curves.js';
import { $, clock, frameworkVersion, html, number, say, withCode } from './dom.js';
import { ask, nodeActions, noteConnection } from './actions.js';
import { keepFocus } from './focus.js';
import { entriesPerBlock, showLogs } from './log.js';
import { showOutboxes } from './outboxes.js';
import { Ring, calm, entriesPerMark } from './ring.js';
import { Stage, replay } from './stage.js';
import { showStory } from './story.js';
import { change, group, listen } from './stream.js';
import './theme.js';
import { prepareTour } from './tour.js';

/**
 * What this page knows. `nodes` contains the last status of each node, and `at` says when the last data arrived.
 * `lost` is `null` while the page is live, and otherwise contains the `error`, if there is one. `show` draws all of it.
 */
const view = { words: null, nodes: new Map(), at: null, lost: null, each: 1, selected: null };

let isTouring = false;
const open = id => {
  view.selected = view.selected === id ? null : id;
  say($('fault'), '');
  show();
  if (view.selected) $('one-name').focus({ preventScroll: innerWidth > 760 });
};
const ring = new Ring(open);
const stage = new Stage(ring);

// ---- words
/** Links to the pages of the other nodes. */
const elsewhere = ({ nodes, collected_by }) => {
  // The members may talk to each other at other addresses than to browsers. Then this page can't know where they are.
  if (nodes[collected_by]?.address !== location.host.replace('localhost', '127.0.0.1')) return [];
  const others = Object.entries(nodes).filter(([id]) => id !== String(collected_by));
  const links = others.map(([id, { address }]) => html('a', { href: `${location.protocol}//${address}/raft/${location.search}` }, `node ${id}`));
  return links.length ? ['Continue on ', ...links.flatMap((link, n) => (n ? [' or ', link] : [link])), '.'] : [];
};

/** Returns the node's verdict, or the page's own if it has no connection. */
const verdict = ({ words, at, lost }) => {
  if (!lost) return { ...words.summary, from: `live from node ${words.collected_by}`, advice: withCode(words.summary.advice) };
  const { status, message } = lost.error ?? {}, reason = status ? message : 'This page tries to connect again every second.';
  if (!words) return { from: 'not connected', headline: status ? 'This node sends you no data.' : 'The node does not answer.', meaning: reason, advice: [] };
  return {
    from: `old data from ${clock(at)}`,
    headline: `The connection to node ${words.collected_by} is lost.`,
    meaning: `The data is old: it shows the cluster at ${clock(at)}. ${reason}`,
    advice: elsewhere(words),
  };
};

const showVerdict = () => {
  const { from, headline, meaning, advice } = verdict(view), todo = html('p', {}, ...advice);
  document.body.classList.toggle('lost', Boolean(view.lost));
  // Each sentence of the headline stays in one piece if it fits.
  if ($('headline').textContent !== headline) {
    $('headline').replaceChildren(...headline.split(/(?<=\.) /).flatMap((text, n) => [n ? ' ' : '', html('span', {}, text)]));
  }
  say($('meaning'), meaning);
  if ($('advice').textContent !== todo.textContent) $('advice').replaceChildren(...todo.childNodes);
  $('advice').hidden = !$('advice').textContent;
  if (view.words) say($('cluster'), `Cluster ${view.words.cluster_id}`);
  say($('from'), from);
  document.title = `${headline} ${$('cluster').textContent}`;
  for (const id of ['snapshots', 'add', 'kill', 'pause']) $(id).disabled = Boolean(view.lost);
  noteConnection(Boolean(view.lost));
};

const showGroups = ({ groups }) => {
  if (!groups || String(groups) === $('group').dataset.all) return;
  $('group').dataset.all = groups;
  $('group').replaceChildren(...groups.map(id => html('option', { value: id }, `Group ${id}`)));
  $('group').value = group();
  $('group').hidden = false;
};

const showOne = () => {
  const id = view.selected, node = view.words.nodes[id];
  $('one').hidden = !node;
  $('feed').hidden = Boolean(node) || isTouring || !(view.words.story.length || $('gaps').textContent);
  if (!node) return;
  const status = view.nodes.get(id)?.status, peer = view.nodes.get(String(view.words.leader))?.status.peers[id];
  say($('one-name'), view.lost ? `Node ${id} at ${clock(view.at)}` : `Node ${id}`);
  const state = [node.role, node.state].filter(Boolean).join(', ') + (node.note ? `: ${node.note}` : '.');
  say($('one-state'), state[0].toUpperCase() + state.slice(1));
  const facts = {
    Address: node.address,
    Framework: frameworkVersion(view.words.framework_versions?.[id]),
    Term: status && number(status.term),
    'Last entry': status && number(status.last_index),
    Committed: status && number(status.commit_index),
    'Last snapshot': status && (status.snapshot_index ? `up to entry ${number(status.snapshot_index)}` : 'none'),
    'Last contact': peer?.last_contact_ms != null && `${number(peer.last_contact_ms)} ms ${view.lost ? 'earlier' : 'ago'}`,
  };
  const list = Object.entries(facts).filter(([, value]) => value);
  $('facts').replaceChildren(...list.flatMap(([name, value]) => [html('dt', {}, name), html('dd', {}, value)]));
  nodeActions(id, node, view.lost);
  $('faults').hidden = !view.words.has_faults || !node.role;
};

const showCluster = () => {
  const { words } = view, perMark = entriesPerMark(view.each);
  showGroups(words);
  $('all').hidden = !words.has_overview;
  $('tables').hidden = !words.has_tables;
  $('start').hidden = !tour.isPossible();
  showStory(words, election => {
    stage.play(view, replay(election, Object.keys(view.words.nodes)));
    // On a phone, the list is below the picture.
    if (innerWidth <= 760) $('view').scrollIntoView({ block: 'nearest' });
  });
  showOne();
  tour.update();
  if (!stage.isPlaying) ring.update(view);
  showOutboxes(words.outboxes);
  showLogs(view, open);
  say($('scale'), perMark === 1 ? '1 mark = 1 entry' : `1 mark = ${number(perMark)} entries`);
};

const show = () => {
  if (view.words || view.lost) showVerdict();
  if (view.words) showCluster();
  keepFocus();
};

// ---- data
const everySecond = () => {
  if (!view.words || view.lost) return;
  view.each = entriesPerBlock(view.each, view.words.entries_per_second);
  sample(view);
  showCurves(view);
};

/** The statuses of the current connection. They count from its first words on. */
let statuses = new Map();
let due = null;
const receive = (kind, data) => {
  if (kind === 'status') statuses.set(String(data.node), { status: data.status, at: performance.now() });
  if (kind === 'words') {
    if (view.words && !view.lost && data.leader && view.words.leader !== data.leader) mark(`node ${data.leader} leads`);
    // A link can lead to a step of the tour: `/raft/#step-4`.
    const [, step] = !view.words && location.hash.match(/^#step-([1-7])$/) || [];
    Object.assign(view, { words: data, nodes: statuses, lost: null });
    if (step && tour.isPossible()) tour.go(step - 1);
  }
  if (view.lost) return;
  view.at = Date.now();
  // The statuses of all nodes arrive at about the same time.
  due ??= setTimeout(() => { due = null; show(); }, 40);
};

const lose = error => {
  statuses = new Map();
  view.lost = { error };
  show();
  if (view.words) showCurves(view);
  if (error?.status === 401) ask('token', error);
};

// ---- the page itself
$('all').hidden = !group();
$('live').addEventListener('click', () => { stage.stop(); show(); });
for (const kind of ['kill', 'pause']) {
  $(kind).addEventListener('click', () => {
    say($('fault'), '');
    change('v1/fault', { node: Number(view.selected), kind }).catch(error => say($('fault'), error.message));
  });
}
$('group').addEventListener('change', () => { location.search = `group=${$('group').value}`; });
$('close').addEventListener('click', () => open(view.selected));
$('add').addEventListener('click', () => ask('add'));
$('snapshots').addEventListener('click', () => ask('snapshots'));
addEventListener('keydown', event => {
  if (event.key === 'Escape' && view.selected && !$('ask').open) open(view.selected);
});
addEventListener('resize', () => { show(); if (view.words) showCurves(view); });

const tour = prepareTour(view, stage, isOpen => {
  isTouring = isOpen;
  view.selected = null;
  show();
});

setInterval(everySecond, 1000);
const frame = now => {
  if ((!view.lost || stage.isPlaying) && !calm.matches) ring.frame(now);
  requestAnimationFrame(frame);
};
requestAnimationFrame(frame);
listen(receive, lose);
