// The guided tour: seven steps that explain Raft on the reader's own cluster.
import { $, clock, html, number, say } from './dom.js';
import { replay } from './stage.js';

const each = (ids, value) => Object.fromEntries(ids.map(id => [id, value]));
const send = (kind, from, ids, delay) => ids.map(id => [kind, from, id, delay]);
const collect = (ids, to) => ids.map(id => ['vote', id, to]);

/** An election that begins at a certain time, and that node `b` wins. */
const elect = (time, term, b, voters) => [
  [time, { term, leader: null, [b]: ['candidate', 'asks for votes'] }, send('request', b, voters)],
  [time + 1200, each(voters, ['follower', `votes for node ${b}`]), collect(voters, b)],
  [time + 2400, { leader: b, [b]: ['leader', 'has a majority'] }],
];

/** Each step has a text, and most have a scene. `a` leads in the scene, and `others` are all other voters. */
const STEPS = [
  {
    head: 'One node leads',
    text: ({ now }) => `Raft divides time into terms. Each term has at most one leader. ${now} A leader’s heartbeats restart the election timers of the others, the arcs around them.`,
  },
  {
    head: 'A write becomes an entry',
    text: () => 'A client can send a write to any node, which passes it on to the leader. The leader appends it to its log as a new entry, and sends the entry to the others. Each of them acknowledges it.',
    scene: ({ a, others }) => [
      [0, { leader: a, [a]: ['leader', 'sends an entry'] }, send('entry', a, others)],
      [1100, each(others, ['follower', 'stores the entry'])],
      [2200, { [a]: ['leader', 'has all replies'] }], [3200],
    ],
  },
  {
    head: 'An entry is safe on a majority',
    text: ({ size, majority }) => `As soon as ${majority} of ${size} nodes have the entry on disk, it is committed: no failure of a minority can remove it. Only then does the client get its answer. In the log below, committed blocks are strongly coloured.`,
    scene: ({ a, others, majority }) => {
      const [fast, slow] = [others.slice(0, majority - 1), others.slice(majority - 1)];
      return [
        [0, { leader: a, [a]: ['leader', 'sends an entry'] }, [...send('entry', a, fast), ...send('entry', a, slow, 2200)]],
        [1100, each(fast, ['follower', 'has stored it'])],
        [2200, { [a]: ['leader', 'answers the client'] }],
        [3300, each(slow, ['follower', 'has stored it'])], [4500],
      ];
    },
  },
  {
    head: 'If the leader fails, the others elect a new one',
    text: ({ election }) => `Without heartbeats, a timer runs out. Its node begins a new term, and asks the others for votes. They vote only for a log that is at least as new as their own. So the winner, which has a majority, has every committed entry.${election ? ' You see a real election of your cluster.' : ''}`,
    replay: true,
    scene: ({ a, b, term, alive }) => [
      [0, { term, leader: null, [a]: ['', 'has failed'] }],
      ...elect(1000, term + 1, b, alive), [4400],
    ],
  },
  {
    head: 'Sometimes no node wins',
    text: () => 'A node has one vote per term. If two nodes ask at the same time, the votes can split, and neither has a majority. The timers have random lengths, so one of the two soon tries again, and wins.',
    scene: ({ a, b, c, term, alive }) => {
      const rest = alive.filter(id => id !== c), half = rest.length / 2;
      return [
        [0, { term, leader: null, [a]: ['', 'has failed'] }],
        [800, { term: term + 1, ...each([b, c], ['candidate', 'asks for votes']) }, [...send('request', b, alive), ...send('request', c, [b, ...rest])]],
        [2000, {}, [...collect(rest.slice(0, half), b), ...collect(rest.slice(half), c)]],
        [3200, each([b, c], ['follower', 'has no majority'])],
        ...elect(4400, term + 2, b, alive), [7800],
      ];
    },
  },
  {
    head: 'If the network breaks, the larger side goes on',
    text: () => 'A leader that reaches no majority can commit nothing, so it steps down. The larger side elects a new leader. When the network works again, the old leader follows the new one, and discards entries that were never committed.',
    scene: ({ a, others, majority, term }) => {
      const far = others.slice(0, majority), [b, ...voters] = far, near = [a, ...others.slice(majority)];
      return [
        [0, { term, leader: a, [a]: ['leader', 'sends heartbeats'] }],
        [1000, { cut: near, ...each(near.slice(1), ['follower', 'is cut off']), [a]: ['leader', 'reaches no majority'] }],
        [2600, { [a]: ['follower', 'steps down'] }], ...elect(2600, term + 1, b, voters),
        [6600, { cut: [], ...each(near, ['follower', `follows node ${b}`]) }, send('entry', b, near)], [8800],
      ];
    },
  },
  {
    head: 'A node that comes back catches up',
    text: () => 'The leader sends it the missing entries. The nodes delete old entries after each snapshot, which is a copy of the whole state. If the missing ones are gone, the leader sends the snapshot first.',
    scene: ({ a, others }) => {
      const back = others.at(-1);
      return [
        [0, { leader: a, [back]: ['', 'does not respond'], [a]: ['leader', 'works as usual'] }],
        [1200, { [back]: ['follower', 'is far behind'], [a]: ['leader', 'sends a snapshot'] }, [0, 150, 300, 450].map(delay => ['entry', a, back, delay])],
        [3000, { [back]: ['follower', 'has the snapshot'], [a]: ['leader', 'sends newer entries'] }, send('entry', a, [back], 600)],
        [4900, { [back]: ['follower', 'up to date'] }], [6000],
      ];
    },
  },
];

const voters = ({ nodes }) => Object.keys(nodes).filter(id => nodes[id].role !== 'learner');

const whoLeads = ({ words: { leader, nodes, term }, lost, at }) => {
  if (lost) return `The picture is from ${clock(at)}, so this page does not know who leads.`;
  return nodes[leader]?.role === 'leader' ? `Node ${leader} leads in term ${number(term)}.` : 'At the moment, no node in the picture leads.';
};

/** Shows a step, and returns what its text depends on. */
const show = (step, view, stage) => {
  const ids = voters(view.words), a = ids.find(id => id === String(view.words.leader)) ?? ids[0], others = ids.filter(id => id !== a);
  const [b, ...alive] = others, { term } = view.words, election = view.words.story.find(({ election: its }) => its)?.election;
  const about = { a, b, c: alive[0], others, alive, election, term, size: ids.length, majority: Math.floor(ids.length / 2) + 1 };
  const { head, scene, replay: isReplay } = STEPS[step];
  say($('tour-name'), head);
  $('steps').replaceChildren(...STEPS.map((_, n) => html('i', n <= step ? { class: 'on' } : {})));
  $('steps').setAttribute('aria-label', `Step ${step + 1} of ${STEPS.length}`);
  say($('next'), step + 1 < STEPS.length ? 'Next' : 'End the tour');
  $('back').disabled = step === 0;
  $('end').hidden = step + 1 === STEPS.length;
  if (isReplay && election) stage.play(view, replay(election, Object.keys(view.words.nodes)));
  else if (scene) stage.play(view, { title: 'Simulation. Your cluster is not affected', scene: scene(about) });
  else stage.stop();
  return about;
};

/** Prepares the buttons of the tour. `change` is called when the tour begins or ends. */
export const prepareTour = (view, stage, change) => {
  let step = STEPS.length, about = null;
  const go = to => {
    step = to;
    const isOver = step === STEPS.length;
    $('tour').hidden = isOver;
    if (isOver) stage.stop();
    else about = show(step, view, stage);
    if (!isOver) $('tour-name').focus({ preventScroll: innerWidth > 760 });
    change(!isOver);
  };
  $('next').addEventListener('click', () => go(step + 1));
  $('back').addEventListener('click', () => go(step - 1));
  $('end').addEventListener('click', () => go(STEPS.length));
  $('start').addEventListener('click', () => go(0));
  const update = () => step < STEPS.length && say($('tour-text'), STEPS[step].text({ ...about, now: whoLeads(view) }));
  return { go, update, isPossible: () => voters(view.words).length >= 3 };
};
