// Talks to the node that has served this page.

/** If the node sends nothing for this long, the connection is broken. It sends something every second. */
const PATIENCE = 4000;
const RETRY = 1000;

/** A token, if the cluster needs one. The browser keeps it until the tab is closed. */
export const token = {
  get: () => sessionStorage.getItem('raft-token') ?? '',
  set: value => sessionStorage.setItem('raft-token', value),
};

/** The Raft group that the page shows, if the program has several. */
export const group = () => new URLSearchParams(location.search).get('group');

export const request = async (path, options = {}) => {
  const headers = { ...options.headers };
  if (token.get()) headers.authorization = `Bearer ${token.get()}`;
  if (group()) headers['raft-group'] = group();
  const answer = await fetch(path, { ...options, headers, cache: 'no-store' });
  if (answer.ok) return answer;
  const { message } = await answer.json().catch(() => ({}));
  throw Object.assign(new Error(message ?? `The node answers with status ${answer.status}.`), { status: answer.status });
};

/** Sends a change. Throws an error with the reason if the cluster refuses it. */
export const change = async (path, body) => {
  const headers = { 'content-type': 'application/json' };
  return (await request(path, { method: 'POST', headers, body: JSON.stringify(body) })).json();
};

/**
 * Calls `receive(kind, data)` for each event of the cluster, forever. If the connection breaks, calls
 * `lose(error)` and opens a new one.
 */
export const listen = async (receive, lose) => {
  for (;;) {
    const controller = new AbortController();
    let timer;
    const expect = () => {
      clearTimeout(timer);
      timer = setTimeout(() => controller.abort(), PATIENCE);
    };
    try {
      expect();
      const answer = await request('v1/events?words=true', { signal: controller.signal });
      const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
      for (let text = '', part; !(part = await reader.read()).done;) {
        expect();
        const events = (text + part.value).split('\n\n');
        text = events.pop();
        for (const event of events) {
          const [, kind, data] = event.match(/^event: (\w+)\ndata: (.*)$/) ?? [];
          if (kind) receive(kind, JSON.parse(data));
        }
      }
      lose(null);
    } catch (error) {
      lose(error);
    }
    clearTimeout(timer);
    controller.abort();
    await new Promise(done => setTimeout(done, RETRY));
  }
};
