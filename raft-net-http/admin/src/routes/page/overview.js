// Shows a cluster of several Raft groups. The node judges its health; this page only arranges the result.
import { ask } from './actions.js';
import { $, clock, html, say } from './dom.js';
import { patch } from './patch.js';
import { joined, pageOf, showFound, showSections } from './sections.js';
import { request, token } from './stream.js';
import './theme.js';

/** The pause between a response and the next request, in milliseconds. */
const POLL_EVERY = 2000;
/** The data counts as old if a response takes longer. A node waits up to a second for each round of its survey. */
const LATE_AFTER = 4000;
/** Much longer, so that an overloaded node can still finish its response. */
const TIMEOUT = 30000;

/** The last response, its text, and when it arrived. */
const last = { cluster: null, text: '', at: null };

const showHeadline = (headline, meaning) => {
  patch($('headline'), joined(headline.split(/(?<=\.) /).map(text => html('span', {}, text)), ' '));
  say($('meaning'), meaning);
  document.title = `${headline} ${$('cluster').textContent}`;
};

const receive = text => {
  const cluster = JSON.parse(text);
  if (!cluster?.machines) throw new Error('The node runs another program or version. Reload this page.');
  if (!last.cluster) {
    // A link to a step of the tour needs the page of a group.
    const local = cluster.groups.find(group => group.shown_by === cluster.collected_by);
    const group = cluster.only_group ?? (location.hash.startsWith('#step-') ? local?.id : null);
    if (group != null) return location.replace(`?group=${group}${location.hash}`);
  }
  if (text !== last.text) showSections(cluster);
  Object.assign(last, { cluster, text, at: Date.now() });
  document.body.classList.remove('lost');
  $('elsewhere').hidden = true;
  say($('cluster'), `Cluster ${cluster.cluster_id}`);
  say($('from'), `live from node ${cluster.collected_by}`);
  showHeadline(cluster.health.summary.headline, cluster.health.summary.meaning);
};

const markAsOld = () => {
  document.body.classList.add('lost');
  say($('from'), last.at ? `old data from ${clock(last.at)}` : 'not connected');
};

/** Without an error, the response is only late. */
const lose = error => {
  markAsOld();
  const { cluster, at } = last, isSilent = !error || error instanceof TypeError || error instanceof DOMException;
  const node = cluster ? `Node ${cluster.collected_by}` : 'The node';
  const age = cluster ? `The data is old: it shows the cluster at ${clock(at)}.` : '';
  showHeadline(
    `${node} ${isSilent ? 'does not respond to this page' : 'sends this page no data'}.`,
    [age, isSilent ? 'This page keeps trying to connect.' : error.message].join(' ').trim(),
  );
  const others = cluster?.machines.filter(({ id, error }) => !error && id !== cluster.collected_by && pageOf(cluster, id)) ?? [];
  const links = others.slice(0, 5).map(({ id }) => html('a', { href: pageOf(cluster, id) }, `node ${id}`));
  patch($('elsewhere'), ['Continue on ', ...joined(links, ' or '), '.']);
  $('elsewhere').hidden = !links.length;
};

const poll = async () => {
  const sent = token.get(), late = setTimeout(lose, LATE_AFTER);
  try {
    receive(await (await request('v1/groups?words=true', { signal: AbortSignal.timeout(TIMEOUT) })).text());
  } catch (error) {
    if (sent !== token.get()) return;
    lose(error);
    if (error.status === 401) ask('token', error);
  } finally {
    clearTimeout(late);
  }
};

const next = (target, event) => new Promise(done => target.addEventListener(event, done, { once: true }));

$('find').addEventListener('input', () => showFound(last.cluster));
for (;;) {
  while (document.hidden) {
    markAsOld();
    // The title of a hidden tab stays visible, and must not keep a verdict that nobody checks.
    document.title = $('cluster').textContent;
    await next(document, 'visibilitychange');
  }
  await poll();
  await new Promise(done => setTimeout(done, POLL_EVERY));
}
