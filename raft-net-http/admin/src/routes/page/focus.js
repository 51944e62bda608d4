// Keeps the place of the keyboard when the element with the focus is removed, hidden or disabled.
import { $ } from './dom.js';

/** The elements that had the focus, the latest first. */
let visited = [];
addEventListener('focusin', ({ target }) => { visited = [target, ...visited.filter(it => it !== target)].slice(0, 50); });

/** The ring replaces its nodes when it is drawn again. */
const usable = element => {
  const current = element.isConnected ? element : $(element.id);
  return current?.checkVisibility() && !current.disabled ? current : null;
};

/** Returns the focus to the last element that can still have it. Call this after each change of the page. */
export const keepFocus = () => {
  const [last] = visited;
  if (!last || usable(last) === last || $('ask').open) return;
  (visited.map(usable).find(Boolean) ?? $('headline')).focus({ preventScroll: true });
};
$('ask').addEventListener('close', keepFocus);
