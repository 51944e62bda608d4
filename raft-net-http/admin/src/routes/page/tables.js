// Shows the tables of a store, and pages of their rows. Rows are the text of users, and only ever become text.
import { ask } from './actions.js';
import { $, clock, html, number, say } from './dom.js';
import { keepFocus } from './focus.js';
import { patch } from './patch.js';
import { request } from './stream.js';
import './theme.js';

/** The pause between two requests for the list, and the timeouts for the list and for rows, in milliseconds. */
const POLL_EVERY = 2000, LIST_TIMEOUT = 4000, ROWS_TIMEOUT = 30000;
const PAGE_ROWS = 50;
/** Rows with more fields have their whole value in one column. */
const COLUMNS_MAX = 16;

/** The last list, when it arrived, and why there is no newer one. */
const list = { tables: [], at: null, error: null };
/** The request for the rows, the cursor of each page up to the current one, and that of the next page. */
let reading = { query: null, cursors: [], next: null };

const reason = error => (error.status ? error.message : 'The node does not respond to this page.');
const heading = names => html('thead', {}, html('tr', {}, ...names.map(name => html('th', { scope: 'col' }, name))));

// ---- tables
const describe = ({ state, version, rows, duplicates }) => ({
  waiting: () => `waits for version ${version}`,
  filling: () => `filling, ${number(rows)} rows read`,
  has_duplicates: () => `not ready, duplicates: ${number(duplicates)}`,
  dropping: () => `dropping, ${number(rows)} rows removed`,
}[state]?.() ?? state);

const showList = () => {
  const { tables, at, error } = list;
  const row = table => html('tr', { 'data-key': table.name },
    html('th', { scope: 'row' }, html('button', { value: table.name, 'aria-pressed': table.name === reading.query?.table }, table.name)),
    html('td', {}, table.table ? `${table.kind} of ${table.table}` : table.kind),
    html('td', {}, table.key.join(', ')),
    html('td', { class: ['ready', 'dropped'].includes(table.state) ? '' : 'bad' }, describe(table)));
  patch($('tables'), tables.length ? [heading(['Name', 'Kind', 'Key', 'State']), html('tbody', {}, ...tables.map(row))] : []);
  document.body.classList.toggle('lost', Boolean(error));
  say($('from'), !error ? 'live' : at ? `old data from ${clock(at)}` : 'no data');
  document.title = error ? `Tables, ${$('from').textContent}` : 'Tables';
  say($('problem'), error ? reason(error) : '');
  $('problem').hidden = !error;
  keepFocus();
};

// ---- rows
/** Keeps the digits of each number, which a double would round. */
const parse = line => JSON.parse(line, (_, value, { source }) => (typeof value === 'number' ? JSON.rawJSON(source) : value));

/** An object whose field begins with `$` stands for one value, such as bytes. */
const hasFields = value => value?.constructor === Object && !Object.keys(value).some(name => name.startsWith('$'));

/** The colour tells the text `null` from the value. */
const cell = value => {
  if (typeof value === 'string' && value) return html('td', {}, html('div', {}, value));
  return html('td', {}, html('div', { class: 'literal' }, value?.$int ?? JSON.stringify(value) ?? ''));
};

const showRows = lines => {
  const rows = lines.map(parse);
  const names = rows.every(({ value }) => hasFields(value)) ? [...new Set(rows.flatMap(({ value }) => Object.keys(value)))] : [];
  const isSplit = names.length > 0 && names.length <= COLUMNS_MAX;
  const values = value => (isSplit ? names.map(name => (Object.hasOwn(value, name) ? value[name] : undefined)) : [value]);
  const body = html('tbody', {}, ...rows.map(({ key, value }) => html('tr', {}, ...[key, ...values(value)].map(cell))));
  $('rows').replaceChildren(...rows.length ? [heading(['Key', ...isSplit ? names : ['Value']]), body] : []);
  $('result').hidden = !rows.length;
};

/** Reads the page of the last cursor. A later call makes the response obsolete. */
const read = async (query, cursors) => {
  const own = reading = { query, cursors, next: null };
  let lines = [], failure = null;
  say($('note'), 'Reading…');
  try {
    const body = JSON.stringify({ ...query, after: cursors.at(-1), limit: PAGE_ROWS });
    const options = { method: 'POST', headers: { 'content-type': 'application/json' }, body, signal: AbortSignal.timeout(ROWS_TIMEOUT) };
    ({ lines, next: own.next } = await (await request('v1/tables/rows', options)).json());
  } catch (error) {
    failure = error;
  }
  if (own !== reading) return;
  showRows(lines);
  const count = `${lines.length || 'no'} ${lines.length === 1 ? 'row' : 'rows'}`;
  say($('note'), failure ? '' : `Page ${cursors.length} has ${count}, read at ${clock(Date.now())}. ${own.next ? 'More may follow.' : 'It is the last one.'}`);
  say($('failure'), !failure ? '' : failure.status ? failure.message : `The node did not respond at ${clock(Date.now())}. Read the rows again.`);
  $('failure').hidden = !failure;
  $('previous').disabled = cursors.length === 1;
  $('next').disabled = !own.next;
  keepFocus();
  // Rows need the role `operator`, and the list only `viewer`.
  if (![401, 403].includes(failure?.status)) return;
  ask('token', failure);
  $('ask').addEventListener('close', () => $('ask').returnValue === 'done' && own === reading && read(query, cursors), { once: true });
};

const select = ({ name, kind, table, key, state }) => {
  const part = (type, n) => html('label', {}, `Part ${n + 1}: ${type}`, html('input', { name: 'part', autocomplete: 'off', autocapitalize: 'none' }));
  const duplicates = html('label', {}, 'Only duplicates', html('input', { type: 'checkbox', name: 'duplicates' }));
  $('parts').replaceChildren(...key.map(part), ...state === 'has_duplicates' ? [duplicates] : []);
  say($('rows-name'), table ? `Rows of ${table}, by the ${kind} ${name}` : `Rows of ${name}`);
  say($('hint'), key.length ? 'The first parts of a key select rows. A part matches only as a whole, and bytes are base64.' : '');
  $('reader').hidden = false;
  showRows([]);
  read({ table: name }, [null]);
  showList();
  $('rows-name').focus();
};

$('tables').addEventListener('click', ({ target }) => {
  if (target.matches('button')) select(list.tables.find(({ name }) => name === target.value));
});
$('search').addEventListener('submit', event => {
  event.preventDefault();
  const form = new FormData($('search')), parts = form.getAll('part');
  const prefix = parts.slice(0, parts.findLastIndex(Boolean) + 1);
  read({ table: reading.query.table, prefix, duplicates: form.has('duplicates') }, [null]);
});
/** The buttons are below the rows, and the new page begins above them. */
const turn = async cursors => {
  await read(reading.query, cursors);
  $('reader').scrollIntoView();
};
$('previous').addEventListener('click', () => reading.cursors.length > 1 && turn(reading.cursors.slice(0, -1)));
$('next').addEventListener('click', () => reading.next && turn([...reading.cursors, reading.next]));

for (;;) {
  try {
    const tables = await (await request('v1/tables', { signal: AbortSignal.timeout(LIST_TIMEOUT) })).json();
    Object.assign(list, { tables, at: Date.now(), error: null });
  } catch (error) {
    list.error = error;
    if (error.status === 401) ask('token', error);
  }
  showList();
  await new Promise(done => setTimeout(done, POLL_EVERY));
}
