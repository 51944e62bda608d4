// Lists what has happened, and says which events the list lacks.
import { $, clock, html, say, withCode } from './dom.js';

const SENTENCES_MAX = 8;

const tell = (key, { time, text, election }, replay) => {
  // A number and its unit stay on the same line.
  const sentence = html('span', {}, ...withCode(text.replace(/(\d) (?=(ms|s|min|KB|MB)\b)/g, '$1\u00a0')));
  if (election) {
    const button = html('button', { 'aria-label': `Replay the election of node ${election.leader}` }, 'Replay');
    button.addEventListener('click', () => replay(election));
    sentence.append(' ', button);
  }
  return html('li', { 'data-key': key }, html('time', { datetime: new Date(time).toISOString() }, clock(time)), sentence);
};

/** Each node keeps only its own events, in memory. */
const describeGaps = ({ story, gaps, nodes }) => {
  const oldest = story.length > SENTENCES_MAX ? story[SENTENCES_MAX - 1].time : 0;
  const reason = id => (nodes[id] && !nodes[id].role ? '(no contact)' : gaps[id] > oldest ? `before ${clock(gaps[id])}` : '');
  const byReason = Map.groupBy(Object.keys({ ...nodes, ...gaps }).filter(reason), reason), and = new Intl.ListFormat('en-GB');
  const missing = [...byReason].map(([text, ids]) => `${ids.length > 1 ? 'nodes' : 'node'} ${and.format(ids)} ${text}`);
  return missing.length ? `This list may lack events of ${missing.join(', and of ')}.` : '';
};

/** `replay` is called with the election that a user selects. */
export const showStory = (words, replay) => {
  const list = $('story');
  // Only new sentences are inserted, because screen readers read everything that is.
  const unused = new Set(list.children);
  const items = words.story.slice(0, SENTENCES_MAX).map(sentence => {
    const key = JSON.stringify(sentence), known = [...unused].find(item => item.dataset.key === key);
    unused.delete(known);
    return known ?? tell(key, sentence, replay);
  });
  for (const item of unused) item.remove();
  items.forEach((item, n) => {
    if (list.children[n] !== item) list.insertBefore(item, list.children[n] ?? null);
  });
  say($('gaps'), describeGaps(words));
};
