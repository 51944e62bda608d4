// Updates a part of the page in place, so that the focus, the selection and open details survive.
import { set } from './dom.js';

const keyOf = node => `${node.nodeName} ${node.dataset?.key ?? ''}`;

/**
 * Makes the children of `parent` look like `children`, which are new elements or texts. An element with a
 * `data-key` keeps its identity while others come and go. Attributes are only ever set, never removed.
 */
export const patch = (parent, children) => {
  const fresh = children.map(child => (typeof child === 'string' ? new Text(child) : child));
  const keys = new Set(fresh.map(keyOf));
  for (const old of [...parent.childNodes]) if (!keys.has(keyOf(old))) old.remove();
  const kept = new Set([...parent.childNodes].map(keyOf));
  let old = parent.firstChild;
  for (const node of fresh) {
    // The separators around a removed item must not displace the next item.
    if (node.dataset?.key && kept.has(keyOf(node))) {
      while (old && keyOf(old) !== keyOf(node)) {
        old = old.nextSibling;
        (old?.previousSibling ?? parent.lastChild).remove();
      }
    }
    if (!old || keyOf(old) !== keyOf(node)) {
      parent.insertBefore(node, old);
      continue;
    }
    if (node instanceof Text) {
      if (old.data !== node.data) old.data = node.data;
    } else if (!old.isEqualNode(node)) {
      set(old, Object.fromEntries([...node.attributes].map(({ name, value }) => [name, value])));
      patch(old, [...node.childNodes]);
    }
    old = old.nextSibling;
  }
  while (old?.nextSibling) old.nextSibling.remove();
  old?.remove();
};
