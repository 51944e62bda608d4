// The changes that an operator can make. Each one says what will happen before it does anything.
import { $, html, say } from './dom.js';
import { change, token } from './stream.js';

const label = (text, input) => html('label', {}, text, input);
const field = (name, attributes = {}) => html('input', { name, required: '', autocomplete: 'off', ...attributes });

const questions = {
  lead: (id, { effect }) => ({
    title: `Make node ${id} the leader?`, effect, yes: 'Make leader',
    send: () => change('v1/leader', { to: Number(id) }),
  }),
  promote: (id, { effect }) => ({
    title: `Make node ${id} a voter?`, effect, yes: 'Make voter',
    send: () => change('v1/members', { promote: [Number(id)] }),
  }),
  remove: (id, { effect }) => ({
    title: `Remove node ${id}?`, effect, yes: 'Remove',
    fields: [label(`Type ${id} to confirm`, field('confirm', { pattern: id, inputmode: 'numeric' }))],
    send: () => change('v1/members', { remove: [Number(id)] }),
  }),
  snapshots: () => ({
    title: 'Take a snapshot on every node?', yes: 'Take snapshots',
    effect: 'Each node writes its state to disk, and deletes old log entries. The cluster keeps working.',
    send: async () => {
      const { failed } = await change('v1/snapshot', {});
      const reasons = Object.entries(failed).map(([id, reason]) => `Node ${id}: ${reason}`);
      if (reasons.length) throw new Error(reasons.join(' '));
    },
  }),
  add: () => ({
    title: 'Add a node', yes: 'Add',
    effect: 'Start the new node first, with the setting “join”. It receives all data, and gets a vote as soon as it has caught up.',
    fields: [
      label('Number', field('id', { type: 'number', min: 1 })),
      label('Address', field('address', { placeholder: '10.0.0.5:7001' })),
    ],
    send: ({ id, address }) => change('v1/members', { voters: { [id]: address } }),
  }),
  token: ({ message }) => ({
    title: 'This page needs a token', yes: 'Continue', effect: `The node has answered: “${message.trim()}”`,
    fields: [label('Token', field('token', { type: 'password' }))],
    send: ({ token: value }) => token.set(value),
  }),
};

/** The kind of the open question, and whether its change is on the way. */
let asked = { kind: null, isSending: false };

/** A request can't be recalled, so nothing may offer to cancel it. */
const showProgress = () => {
  $('yes').disabled = asked.isSending;
  say($('no'), asked.isSending || asked.wasSent ? 'Close' : 'Cancel');
  say($('progress'), asked.isSending ? 'The request is on its way. Closing this dialog does not stop the change.' : '');
};

/** Asks before something is changed. */
export const ask = (kind, ...about) => {
  if ($('ask').open) return;
  const { title, effect, yes, fields = [], send } = questions[kind](...about);
  const own = asked = { kind, isSending: false };
  say($('question'), title); say($('effect'), effect); say($('yes'), yes);
  $('fields').replaceChildren(...fields);
  $('refusal').hidden = true;
  showProgress();
  $('form').onsubmit = async event => {
    if (event.submitter?.value !== 'yes') return;
    event.preventDefault();
    own.isSending = own.wasSent = true;
    showProgress();
    const error = await Promise.try(send, Object.fromEntries(new FormData($('form')))).then(() => null, error => error);
    // Another question can be open by now.
    if (own !== asked) return;
    own.isSending = false;
    showProgress();
    if (!error) return $('ask').close('done');
    say($('refusal'), error instanceof TypeError ? 'The node has not responded. It may still make the change.' : error.message);
    $('refusal').hidden = false;
    if ($('ask').open) focus();
  };
  const focus = () => ($('fields').querySelector('input') ?? $('yes')).focus();
  $('ask').returnValue = '';
  $('ask').showModal();
  focus();
};

/** A change that is sent without a connection can take effect much later. */
export const noteConnection = isLost => {
  if (['snapshots', 'add'].includes(asked.kind)) $('yes').disabled = isLost || asked.isSending;
};

/** The actions of the selected node, as the node has described them last. */
let current = [];

/** Shows the buttons of a node. A button that can't work now is disabled and says why. */
export const nodeActions = (id, node, isLost) => {
  const actions = current = node.actions.map(action => (isLost ? { ...action, obstacle: 'This needs a connection.' } : action));
  // The cluster can change while a question waits for its answer.
  if ($('ask').open && !asked.isSending && ['lead', 'promote', 'remove'].includes(asked.kind)) {
    const { effect, obstacle } = actions.find(({ kind }) => kind === asked.kind) ?? { obstacle: `Node ${id} has changed its role.` };
    say($('effect'), obstacle ?? effect);
    $('yes').disabled = Boolean(obstacle);
  }
  const key = [id, ...actions.map(({ kind }) => kind)].join();
  if ($('actions').dataset.key !== key) {
    $('actions').dataset.key = key;
    $('actions').replaceChildren(...actions.map(({ kind, label: text }, n) => {
      const button = html('button', { 'aria-describedby': 'obstacles' }, text);
      button.addEventListener('click', () => ask(kind, id, current[n]));
      return button;
    }));
  }
  actions.forEach(({ obstacle }, n) => { $('actions').children[n].disabled = Boolean(obstacle); });
  say($('obstacles'), [...new Set(actions.map(({ obstacle }) => obstacle).filter(Boolean))].join(' '));
};
