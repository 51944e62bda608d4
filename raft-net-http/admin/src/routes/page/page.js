// Shows the state of a cluster, and lets an operator change it. All sentences about the cluster come from the node.
import { mark, sample, showCurves } from './curves.js';
import { $, clock, frameworkVersion, html, number, say, withCode } from './dom.js';
import { ask, nodeActions } from './actions.js';
import { entriesPerBlock, showLogs } from './log.js';
import { showOutboxes } from './outboxes.js';
import { Ring, calm, entriesPerMark } from './ring.js';
import { Stage, replay } from './stage.js';
import { change, group, listen } from './stream.js';
import './theme.js';
import { prepareTour } from './tour.js';

/** What this page knows. `nodes` contains the last status of each node, and when it arrived. */
const view = { words: null, nodes: new Map(), each: 1, selected: null, lostAt: null };

let isTouring = false;
const open = id => {
  view.selected = view.selected === id ? null : id;
  show();
  if (view.selected) $('one-name').focus({ preventScroll: innerWidth > 760 });
};
const ring = new Ring(open);
const stage = new Stage(ring);

// ---- words
const tell = (key, { time, text, election }) => {
  // A number and its unit stay on the same line.
  const sentence = html('span', {}, ...withCode(text.replace(/(\d) (?=(ms|s|min|KB|MB)\b)/g, '$1\u00a0')));
  if (election) {
    const button = html('button', { 'aria-label': `Replay the election of node ${election.leader}` }, 'Replay');
    button.addEventListener('click', () => stage.play(view, replay(election, Object.keys(view.words.nodes))));
    sentence.append(' ', button);
  }
  return html('li', { 'data-key': key }, html('time', { datetime: new Date(time).toISOString() }, clock(time)), sentence);
};

const showWords = () => {
  const { summary, cluster_id, collected_by, story } = view.words;
  // Each sentence of the headline stays in one piece if it fits.
  if ($('headline').textContent !== summary.headline) {
    const sentences = summary.headline.split(/(?<=\.) /);
    $('headline').replaceChildren(...sentences.flatMap((text, n) => [n ? ' ' : '', html('span', {}, text)]));
  }
  say($('meaning'), summary.meaning);
  if ($('advice').dataset.text !== summary.advice) $('advice').replaceChildren(...withCode(summary.advice));
  $('advice').dataset.text = summary.advice;
  $('advice').hidden = !summary.advice;
  say($('cluster'), `Cluster ${cluster_id}`);
  say($('from'), `live from node ${collected_by}`);
  document.title = `${summary.headline} Cluster ${cluster_id}`;
  // Only new sentences are inserted, because screen readers read everything that is.
  const items = story.slice(0, 6).map(sentence => {
    const key = `${sentence.time} ${sentence.text}`;
    return [...$('story').children].find(item => item.dataset.key === key) ?? tell(key, sentence);
  });
  items.forEach((item, n) => {
    if ($('story').children[n] !== item) $('story').insertBefore(item, $('story').children[n] ?? null);
  });
  while ($('story').children.length > items.length) $('story').lastChild.remove();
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
  $('feed').hidden = Boolean(node) || isTouring || !view.words.story.length;
  if (!node) return;
  const status = view.nodes.get(id)?.status, peer = view.nodes.get(String(view.words.leader))?.status.peers[id];
  say($('one-name'), `Node ${id}`);
  const role = node.role && node.role[0].toUpperCase() + node.role.slice(1);
  say($('one-state'), [role, node.state].filter(Boolean).join(', ') + (node.note ? `: ${node.note}` : '.'));
  const facts = {
    Address: node.address,
    Framework: frameworkVersion(view.words.framework_versions?.[id]),
    Term: status && number(status.term),
    'Last entry': status && number(status.last_index),
    Committed: status && number(status.commit_index),
    'Last snapshot': status && (status.snapshot_index ? `up to entry ${number(status.snapshot_index)}` : 'none'),
    'Last contact': peer?.last_contact_ms != null && `${number(peer.last_contact_ms)} ms ago`,
  };
  const list = Object.entries(facts).filter(([, value]) => value);
  $('facts').replaceChildren(...list.flatMap(([name, value]) => [html('dt', {}, name), html('dd', {}, value)]));
  nodeActions(id, node);
  $('faults').hidden = !view.words.has_faults || !node.role;
};

const show = () => {
  if (!view.words) return;
  showWords();
  showOne();
  if (!stage.isPlaying) ring.update(view);
  showOutboxes(view.words.outboxes);
  showLogs(view, open);
  const perMark = entriesPerMark(view.each);
  say($('scale'), perMark === 1 ? '1 mark = 1 entry' : `1 mark = ${number(perMark)} entries`);
};

// ---- data
const everySecond = () => {
  if (!view.words || view.lostAt) return;
  view.each = entriesPerBlock(view.each, view.words.entries_per_second);
  sample(view);
  showCurves();
};

let due = null;
const receive = (kind, data) => {
  document.body.classList.remove('lost');
  view.lostAt = null;
  if (kind === 'status') view.nodes.set(String(data.node), { status: data.status, at: performance.now() });
  if (kind === 'words') {
    if (view.words && view.words.leader !== data.leader && data.leader) mark(`node ${data.leader} leads`);
    const isFirst = !view.words;
    view.words = data;
    showGroups(data);
    $('all').hidden = !data.has_overview;
    $('start').hidden = Object.keys(data.nodes).length < 3;
    // A link can lead to a step of the tour: `/raft/#step-4`.
    const [, step] = isFirst && location.hash.match(/^#step-([1-7])$/) || [];
    if (step && !$('start').hidden) goTo(step - 1);
  }
  // The statuses of all nodes arrive at about the same time.
  due ??= setTimeout(() => { due = null; if (!view.lostAt) show(); }, 40);
};

/** The picture stands still until the connection is back. */
const lose = error => {
  if (error?.status === 401) return ask('token', error);
  view.lostAt ??= Date.now();
  document.body.classList.add('lost');
  const node = view.words?.collected_by;
  // The members may talk to each other at other addresses than to browsers. Then this page can't know where they are.
  const isKnown = view.words?.nodes[node]?.address === location.host.replace('localhost', '127.0.0.1');
  const others = Object.entries(isKnown ? view.words.nodes : {}).filter(([id, { role }]) => role && id !== String(node));
  say($('from'), `not connected since ${clock(view.lostAt)}`);
  say($('headline'), node ? `The connection to node ${node} is lost.` : error?.status ? 'This node sends you no data.' : 'The node does not answer.');
  say($('meaning'), node ? `The picture shows the cluster at ${clock(view.lostAt)}. This page tries to connect again every second.` : String(error?.message ?? ''));
  const links = others.map(([id, { address }]) => html('a', { href: `${location.protocol}//${address}/raft/${location.search}` }, `node ${id}`));
  $('advice').replaceChildren('Continue on ', ...links.flatMap((link, n) => (n ? [' or ', link] : [link])), '.');
  $('advice').hidden = !links.length;
};

// ---- the page itself
$('all').hidden = !group();
$('live').addEventListener('click', () => { stage.stop(); show(); });
for (const kind of ['kill', 'pause']) {
  $(kind).addEventListener('click', () => change('v1/fault', { node: Number(view.selected), kind }));
}
$('group').addEventListener('change', () => { location.search = `group=${$('group').value}`; });
$('close').addEventListener('click', () => open(view.selected));
$('add').addEventListener('click', () => ask('add'));
$('snapshots').addEventListener('click', () => ask('snapshots'));
addEventListener('keydown', event => {
  if (event.key === 'Escape' && view.selected && !$('ask').open) open(view.selected);
});
addEventListener('resize', () => { show(); showCurves(); });

const goTo = prepareTour(view, stage, isOpen => {
  isTouring = isOpen;
  view.selected = null;
  show();
});

setInterval(everySecond, 1000);
const frame = now => {
  if (!view.lostAt && !calm.matches) ring.frame(now);
  requestAnimationFrame(frame);
};
requestAnimationFrame(frame);
listen(receive, lose);
