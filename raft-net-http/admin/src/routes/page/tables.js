// Shows the tables of a store, and pages of their rows. Rows are the text of users, and only ever become text.
import { ask } from './actions.js';
import { $, clock, html, number, say } from './dom.js';
import { keepFocus } from './focus.js';
import { patch } from './patch.js';
import { request } from './stream.js';
import { shown, typed, visible, words } from './texts.js';
import './theme.js';

/** The pause between two requests for the list, and the timeouts for the list and for rows, in milliseconds. */
const POLL_EVERY = 2000, LIST_TIMEOUT = 4000, ROWS_TIMEOUT = 30000;
const PAGE_ROWS = 50;
/** Rows with more fields have their whole value in one column. */
const COLUMNS_MAX = 16;

/** The last list, when it arrived, and why there is no newer one. */
const list = { tables: [], at: null, error: null };
/** The request for the rows, the cursor of each page up to the current one, that of the next page, and the time of the rows. */
let reading = { query: null, cursors: [], next: null, at: null };
/** Survives a reload. Keys stay out of the URL, because proxies and the browser's history keep that. */
const PLACE = 'raft-tables-place';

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
  // Only the list is polled, so the page is never live.
  const since = reading.at ?? at;
  say($('from'), error ? since ? `old data from ${clock(since)}` : 'no data' : reading.at ? `rows from ${clock(reading.at)}` : 'connected');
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
  if (typeof value === 'string') return html('td', {}, html('div', {}, shown(value)));
  return html('td', {}, html('div', { class: 'literal' }, value?.$int ?? visible(JSON.stringify(value) ?? '')));
};

/** `delivered` is the number up to which an outbox has delivered its events. */
const showRows = (lines, delivered) => {
  const rows = lines.map(parse);
  const names = rows.every(({ value }) => hasFields(value)) ? [...new Set(rows.flatMap(({ value }) => Object.keys(value)))] : [];
  const isSplit = names.length > 0 && names.length <= COLUMNS_MAX;
  const values = value => (isSplit ? names.map(name => (Object.hasOwn(value, name) ? value[name] : undefined)) : [value]);
  const isOutbox = delivered !== undefined;
  const delivery = key => (isOutbox ? [html('td', {}, BigInt(words(key)[0]) > BigInt(delivered.rawJSON) ? 'waiting' : 'delivered')] : []);
  const row = ({ key, value }) => html('tr', {}, html('td', {}, html('div', {}, words(key).join(' '))), ...delivery(key), ...values(value).map(cell));
  const head = heading(['Key', ...isOutbox ? ['Delivery'] : [], ...isSplit ? names.map(shown) : ['Value']]);
  $('rows').replaceChildren(...rows.length ? [head, html('tbody', {}, ...rows.map(row))] : []);
  $('result').hidden = !rows.length;
};

/** Reads the page of the last cursor. A later call makes the response obsolete. */
const read = async (query, cursors) => {
  const own = reading = { query, cursors, next: null, at: reading.at };
  const { table, parts, duplicates } = query, types = list.tables.find(({ name }) => name === table)?.key ?? [];
  let lines = [], delivered, failure = null;
  sessionStorage.setItem(PLACE, JSON.stringify({ query, cursors }));
  say($('note'), 'Reading…');
  try {
    const prefix = parts.map((word, n) => typed(word, types[n] ?? ''));
    const body = JSON.stringify({ table, prefix, duplicates, after: cursors.at(-1), limit: PAGE_ROWS });
    const options = { method: 'POST', headers: { 'content-type': 'application/json' }, body, signal: AbortSignal.timeout(ROWS_TIMEOUT) };
    ({ lines, next: own.next, delivered } = parse(await (await request('v1/tables/rows', options)).text()));
  } catch (error) {
    failure = error;
  }
  if (own !== reading) return;
  own.at = failure ? null : Date.now();
  showRows(lines, delivered);
  const count = `${lines.length || 'no'} ${lines.length === 1 ? 'row' : 'rows'}`;
  const search = `${parts.length ? ` whose key begins with ${parts.join(' ')}` : ''}${duplicates ? ', only duplicates' : ''}`;
  say($('note'), failure ? '' : `Page ${cursors.length} has ${count}${search}, read at ${clock(own.at)}. ${own.next ? 'More may follow.' : 'It is the last one.'}`);
  showFailure(!failure ? '' : failure.status ? failure.message : `The node did not respond at ${clock(Date.now())}.`);
  say($('again'), `Read page ${cursors.length} again`);
  $('previous').disabled = cursors.length === 1;
  $('next').disabled = !own.next;
  showList();
  // Rows need the role `operator`, and the list only `viewer`.
  if (![401, 403].includes(failure?.status)) return;
  ask('token', failure);
  $('ask').addEventListener('close', () => $('ask').returnValue === 'done' && own === reading && read(query, cursors), { once: true });
};

const showFailure = text => {
  say($('failure'), text);
  $('failure').hidden = !text;
};

/** The key of an index ends with that of its table. */
const partNames = ({ table, key, key_names: names }) => {
  const own = list.tables.find(({ name }) => name === table);
  if (!own) return key.map((_, n) => (names?.length === key.length ? names[n] : `Part ${n + 1}`));
  const first = key.slice(0, key.length - own.key.length).map((_, n) => `Part ${n + 1} of the index`);
  return [...first, ...partNames(own).map(name => `${name} of ${table}`)];
};

const select = (info, query = { table: info.name, parts: [] }, cursors = [null]) => {
  const { name, kind, table, key, state } = info;
  const input = n => html('input', { name: 'part', autocomplete: 'off', autocapitalize: 'none', value: query.parts[n] ?? '' });
  const parts = partNames(info).map((label, n) => html('label', {}, `${label}: ${key[n]}`, input(n)));
  const duplicates = html('label', {}, 'Only duplicates', html('input', { type: 'checkbox', name: 'duplicates', ...query.duplicates && { checked: '' } }));
  $('parts').replaceChildren(...parts, ...state === 'has_duplicates' ? [duplicates] : []);
  say($('rows-name'), table ? `Rows of ${table}, by the ${kind} ${name}` : `Rows of ${name}`);
  say($('hint'), key.length ? 'The first parts of a key select rows. Type each whole part as the rows show it, with any quotes.' : '');
  $('reader').hidden = false;
  showRows([]);
  reading.at = null;
  read(query, cursors);
  showList();
  $('rows-name').focus();
};

$('tables').addEventListener('click', ({ target }) => {
  if (target.matches('button')) select(list.tables.find(({ name }) => name === target.value));
});
$('search').addEventListener('submit', event => {
  event.preventDefault();
  const form = new FormData($('search')), all = form.getAll('part'), parts = all.slice(0, all.findLastIndex(Boolean) + 1);
  if (parts.includes('')) return showFailure(`Fill in part ${parts.indexOf('') + 1} too. A search needs the first parts of a key, and an empty text is ''.`);
  read({ table: reading.query.table, parts, duplicates: form.has('duplicates') }, [null]);
});
$('again').addEventListener('click', () => read(reading.query, reading.cursors));
/** The buttons are below the rows, and the new page begins above them. */
const turn = async cursors => {
  await read(reading.query, cursors);
  $('reader').scrollIntoView();
  $('rows-name').focus({ preventScroll: true });
};
$('previous').addEventListener('click', () => reading.cursors.length > 1 && turn(reading.cursors.slice(0, -1)));
$('next').addEventListener('click', () => reading.next && turn([...reading.cursors, reading.next]));

for (;;) {
  try {
    const tables = await (await request('v1/tables', { signal: AbortSignal.timeout(LIST_TIMEOUT) })).json();
    Object.assign(list, { tables, at: Date.now(), error: null });
    const { query, cursors } = JSON.parse(sessionStorage.getItem(PLACE)) ?? {}, info = tables.find(({ name }) => name === query?.table);
    if (info && !reading.query) select(info, query, cursors);
  } catch (error) {
    list.error = error;
    if (error.status === 401) ask('token', error);
  }
  showList();
  await new Promise(done => setTimeout(done, POLL_EVERY));
}
