// Draws the backlog of each outbox, on the page of a group and in the overview.
import { $, html, number } from './dom.js';

const age = seconds => (seconds < 120 ? `${seconds} s` : seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`);

const describe = ({ waiting, full_percent, age_seconds }) =>
  (waiting ? `${number(waiting)} ${waiting === 1 ? 'event waits' : 'events wait'}, the oldest for ${age(age_seconds)}` : 'No event waits')
  + (full_percent ? `. ${full_percent} % full.` : '.');

let drawn = '';
export const showOutboxes = (outboxes = {}) => {
  if (drawn === JSON.stringify(outboxes)) return;
  drawn = JSON.stringify(outboxes);
  const rows = Object.entries(outboxes).map(([name, backlog]) => html('tr', {},
    html('th', { scope: 'row' }, name),
    html('td', {}, html('meter', { max: 100, high: 49, optimum: 0, value: backlog.full_percent, 'aria-hidden': true })),
    html('td', {}, describe(backlog))));
  $('outboxes').replaceChildren(...rows);
  $('outboxes').closest('section').hidden = !rows.length;
};
