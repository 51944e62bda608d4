// Shows the keys and values of rows so that different ones look different, and reads such a text back.

/** Characters that are invisible, look like a space, or change the direction of writing. */
const HIDDEN = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/gu;

const escape = text => text.split('').map(unit => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`).join('');

/** A letter with a separate accent looks like the composed one. */
export const visible = text => (text === text.normalize() ? text : text.replace(/[^\0-\x7f]/gu, escape)).replace(HIDDEN, escape);

const quote = text => `'${visible(text.replace(/['\\]/g, escape))}'`;

/** Quotes a text that could be taken for another one. */
export const shown = text => (/^$|^[ ']| $/.test(text) || visible(text) !== text ? quote(text) : text);

/** Returns a word for each part of a key. */
export const words = key => {
  if (Array.isArray(key)) return key.flatMap(words);
  if (typeof key === 'string') return [/ |^null$/.test(key) ? quote(key) : shown(key)];
  return [key?.$int ?? (key?.$bytes === undefined ? JSON.stringify(key) : shown(key.$bytes))];
};

/** Reverses `words` for a part of this type. For the node, `null` is a text only in double quotes. */
export const typed = (word, type) => {
  if (!/^'.*'$/.test(word)) return word;
  const text = word.slice(1, -1).replace(/\\u([0-9a-f]{4})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
  return type.endsWith(' or null') ? `"${text}"` : text;
};
