// The command line of a database.

import { el } from './dom.js';
import { readable } from './words.js';
import { splitLine } from './quoting.js';
import { write } from './api.js';
import { code, later, quiet } from './widgets.js';

const ENTRIES_MAX = 100;

/// Earlier lines, newest first. They can contain secrets, so they are not stored.
const earlier = [];

/// Formats a reply as redis-cli does.
function format(reply) {
  if (reply == null) return '(nil)';
  if (typeof reply === 'string') return readable(reply.replaceAll('\r\n', '\n'), Infinity) || '""';
  if (!(reply instanceof Object)) return `${Number.isInteger(reply) ? '(integer) ' : ''}${reply}`;
  const lines = Object.entries(reply).map(([name, value], at) => {
    const label = Array.isArray(reply) ? `${at + 1}) ` : `${readable(name)} => `;
    return label + format(value).replaceAll('\n', `\n${' '.repeat(label.length)}`);
  });
  return lines.join('\n') || '(empty)';
}

function run(db, line) {
  const words = splitLine(line);
  const isForget = (word, at) => `${word} ${words[at + 1]}`.toUpperCase() === 'CAIRN.DB FORGET';
  if (words.some(isForget)) throw new Error('The command line does not delete databases. Use `cairn db forget`.');
  return write(db, ...words);
}

export function commandLinePage({ id: db, title }) {
  const replies = el('div', { id: 'replies', class: 'cards', role: 'log' });
  let [recalled, previous] = [-1, Promise.resolve()];

  function onkeydown(event) {
    const step = { ArrowUp: 1, ArrowDown: -1 }[event.key];
    if (!step) return;
    event.preventDefault();
    recalled = Math.max(-1, Math.min(earlier.length - 1, recalled + step));
    input.value = earlier[recalled] ?? '';
  }

  function onsubmit(event) {
    event.preventDefault();
    const line = input.value.trim();
    if (!line) return;
    earlier.unshift(line);
    earlier.splice(ENTRIES_MAX);
    [input.value, recalled] = ['', -1];
    // Each command has its own connection, so wait for the previous one to keep their order.
    const reply = previous.then(() => run(db, line));
    previous = reply.catch(() => {});
    replies.prepend(el('div', { class: 'card' }, el('h3', {}, code(line)), later(async () => el('pre', { tabindex: 0 }, format(await reply)))));
    replies.children[ENTRIES_MAX]?.remove();
  }

  const input = el('input', { id: 'command', placeholder: 'HGETALL user:42', 'aria-label': 'Command', autocomplete: 'off', autocapitalize: 'none', spellcheck: 'false', onkeydown });
  return [
    el('form', { class: 'search', onsubmit }, input, el('button', { class: 'primary' }, 'Run')),
    quiet(`Commands run in ${title} at once, without confirmation. The arrow keys recall earlier ones.`),
    replies,
  ];
}
