// Buttons and dialogs that create, edit and delete keys and their elements.

import { el } from './dom.js';
import { bytes, decode, encode, readable } from './words.js';
import { escapeBytes, isText, unescapeBytes } from './quoting.js';
import { call, may, writeIf } from './api.js';
import { button, confirm, go, refresh } from './widgets.js';

/// A request carries both the old and the new value, and JSON can take six bytes for one.
const EDIT_BYTES_MAX = 64 << 10;
const CHANGED = 'It has changed since it was loaded, so nothing was written. Reload the page to see the new value.';

/// An input for a raw string. Binary data is edited with escapes.
function field(title, raw = '', rows = 1) {
  const isPlain = isText(raw) && (rows > 1 || !raw.includes('\n'));
  const input = el(rows > 1 ? 'textarea' : 'input', { name: title, rows: rows > 1 && rows, autocomplete: 'off', autocapitalize: 'none', spellcheck: 'false' });
  input.value = isPlain ? decode(raw) : escapeBytes(raw);
  return { label: el('label', {}, isPlain ? title : `${title}, with \\xNN for a byte`, input), raw: () => (isPlain ? encode : unescapeBytes)(input.value) };
}

/// A dialog that passes the raw strings of its fields to `save`, and then reloads the page.
const form = (title, fields, save, action = 'Save') => confirm({
  title,
  body: fields.map(({ label }) => label),
  action,
  isDangerous: action === 'Delete',
  async act() {
    await save(...fields.map(({ raw }) => raw()));
    refresh();
  },
});

function ensure(isDone, why = CHANGED) {
  if (!isDone) throw new Error(why);
}

const offer = (title, command, onclick) => may(command) && button(title, onclick);

/// Per type: the command that adds an element, the element's fields, and the arguments after the key.
const ADDING = {
  string: ['set', ['Value'], (value) => [value, 'NX']],
  hash: ['hsetex', ['Field', 'Value'], (name, value) => ['FNX', 'FIELDS', 1, name, value]],
  list: ['rpush', ['Value'], (value) => [value]],
  set: ['sadd', ['Member'], (member) => [member]],
  zset: ['zadd', ['Score', 'Member'], (score, member) => ['NX', score, member]],
  stream: ['xadd', ['Field', 'Value'], (name, value) => ['*', name, value]],
  JSON: ['json.set', ['Value'], (value) => ['$', value, 'NX']],
};
const fieldsOf = (type) => ADDING[type][1].map((title) => field(title, '', title === 'Value' ? 6 : 1));

/// Writes to a key if each of the reads in `seen`, given as [reply, command, ...arguments after the key], still has its reply.
const changeIf = (db, key, seen, [command, ...words], why = CHANGED) =>
  writeIf(seen.map(([reply, read, ...rest]) => [reply, db, read, key, ...rest]), db, command, key, ...words).catch((error) => {
    throw error.message.startsWith('CHANGED') ? new Error(why) : error;
  });

/// `shownType` is `none` for a new key.
async function add(db, key, type, values, shownType, why) {
  const [command, , words] = ADDING[type];
  ensure(await changeIf(db, key, [[shownType, 'TYPE']], [command, ...words(...values)], why), 'It exists already, so nothing was written.');
}

/// A menu of types. Choosing one asks for a key of that type.
export function newKeyMenu(db, params) {
  const types = Object.keys(ADDING).filter((type) => may(ADDING[type][0]));
  function onchange({ target }) {
    const type = target.value;
    target.value = '';
    form(`New ${type}`, [field('Key'), ...fieldsOf(type)], async (key, ...values) => {
      await add(db, key, type, values, 'none', 'This key exists already, so nothing was written.');
      go('keys', { ...params, key });
    });
  }
  return types.length > 0 && el('select', { id: 'new-key', 'aria-label': 'New key', onchange }, el('option', { value: '' }, 'New key…'), types.map((type) => el('option', {}, type)));
}

/// Returns the makers of one key's buttons.
export function editor(db, key) {
  const read = (command, ...words) => call(db, command, key, ...words);
  const change = (seen, ...words) => changeIf(db, key, seen, words);
  const name = readable(key, 60);

  /// Edits what the read `load` returns, unless that changes meanwhile or differs from what is `shown`.
  const edit = (command, title, load, save, shown) => offer('Edit', command, async () => {
    try {
      const old = (await read(...load))?.toString();
      ensure(old != null && (shown == null || old === shown));
      ensure(old.length <= EDIT_BYTES_MAX, `The console edits values of up to ${bytes(EDIT_BYTES_MAX)}. Use a client for this one.`);
      form(`Edit ${name}`, [field(title, old, title === 'Value' ? 10 : 1)], async (value) => value === old || save([[old, ...load]], value));
    } catch (error) {
      confirm({ title: `Cannot edit ${name}`, body: el('p', {}, error.message), action: 'Reload', act: refresh });
    }
  });
  const remove = (command, part, ...seen) => offer('Delete', command, () =>
    form(`Delete ${readable(part, 60)} from ${name}?`, [], async () => ensure(await change(seen, command, part)), 'Delete'));

  const setTtl = (seen, ttlMs) => form(`TTL of ${name}`, [field('Seconds, or empty for none', ttlMs > 0 ? String(Math.ceil(ttlMs / 1000)) : '')], async (seconds) => {
    if (!seconds.trim()) return change(seen, 'PERSIST');
    ensure(Number(seconds) > 0, 'Enter a positive number of seconds.');
    return ensure(await change(seen, 'PEXPIRE', Math.ceil(seconds * 1000)));
  });
  const rename = (seen) => form(`Rename ${name}`, [field('Key', key)], async (to) => {
    ensure(await change(seen, 'RENAMENX', to), 'That key exists already, so nothing was renamed.');
    go('keys', { db, key: to });
  });
  const ofValue = {
    string: () => edit('set', 'Value', ['GET'], async ([[old]], value) => ensure(await change([], 'SET', value, 'IFEQ', old, 'KEEPTTL'))),
    'ReJSON-RL': () => edit('json.set', 'Value', ['JSON.GET', 'INDENT', '  ', 'NEWLINE', '\n', 'SPACE', ' '], (seen, value) => change(seen, 'JSON.SET', '$', value)),
  };
  const adding = (type) => ADDING[type] && offer('Add', ADDING[type][0], () => form(`Add to ${name}`, fieldsOf(type), (...values) => add(db, key, type, values, type)));

  /// After a pop, an equal element could have taken this one's index. The list's length tells them apart.
  async function setElement(seen, at, length, value) {
    const isUnique = (await read('LPOS', seen[0][0], 'COUNT', 2)).length < 2;
    return change(isUnique ? seen : [...seen, [length, 'LLEN']], 'LSET', at, value);
  }

  return {
    key: (type, ttlMs) => [
      (ofValue[type] ?? adding)(type),
      offer('Set TTL', 'pexpire', () => setTtl([[type, 'TYPE']], ttlMs)),
      offer('Rename', 'renamenx', () => rename([[type, 'TYPE']])),
      offer('Delete key', 'del', async () => {
        // The digest is of the value that is there as the dialog opens.
        const seen = type === 'string' ? [await read('DIGEST').catch(() => null), 'DIGEST'] : [];
        form(`Delete ${name}?`, [], () => change([seen[0] ? seen : [type, 'TYPE']], 'DEL'), 'Delete');
      }),
    ],
    /// `shown` is the value, or the length of one that is too large to be loaded with the page.
    field: (part, shown) => [
      edit('hsetex', 'Value', ['HGET', part], (seen, value) => change(seen, 'HSETEX', 'KEEPTTL', 'FIELDS', 1, part, value)),
      remove('hdel', part, [shown, typeof shown === 'number' ? 'HSTRLEN' : 'HGET', part]),
    ],
    element: (at, shown, length) => [edit('lset', 'Value', ['LINDEX', at], (seen, value) => setElement(seen, at, length, value), shown)],
    member: (member) => [remove('srem', member)],
    scored: (member, score) => [
      edit('zadd', 'Score', ['ZSCORE', member], (seen, value) => change(seen, 'ZADD', value, member)),
      remove('zrem', member, [score, 'ZSCORE', member]),
    ],
    entry: (id) => [remove('xdel', id)],
  };
}
