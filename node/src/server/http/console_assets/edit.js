// Buttons and dialogs that create, edit and delete keys and their elements.

import { el } from './dom.js';
import { bytes, decode, encode, readable } from './words.js';
import { escapeBytes, isText, unescapeBytes } from './quoting.js';
import { call, may, write } from './api.js';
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

async function add(db, key, type, values) {
  const [command, , words] = ADDING[type];
  ensure(await write(db, command, key, ...words(...values)), 'It exists already, so nothing was written.');
}

/// A menu of types. Choosing one asks for a key of that type.
export function newKeyMenu(db, params) {
  const types = Object.keys(ADDING).filter((type) => may(ADDING[type][0]));
  function onchange({ target }) {
    const type = target.value;
    target.value = '';
    form(`New ${type}`, [field('Key'), ...fieldsOf(type)], async (key, ...values) => {
      ensure(await call(db, 'TYPE', key) === 'none', 'This key exists already, so nothing was written.');
      await add(db, key, type, values);
      go('keys', { ...params, key });
    });
  }
  return types.length > 0 && el('select', { id: 'new-key', 'aria-label': 'New key', onchange }, el('option', { value: '' }, 'New key…'), types.map((type) => el('option', {}, type)));
}

/// Returns the makers of one key's buttons.
export function editor(db, key) {
  const read = (command, ...words) => call(db, command, key, ...words);
  const change = (command, ...words) => write(db, command, key, ...words);
  const name = readable(key, 60);

  /// Edits what `load` returns, unless that changes meanwhile or differs from what is `shown`.
  const edit = (command, title, load, save, shown) => offer('Edit', command, async () => {
    try {
      const old = await load();
      ensure(old != null && (shown == null || old === shown));
      ensure(old.length <= EDIT_BYTES_MAX, `The console edits values of up to ${bytes(EDIT_BYTES_MAX)}. Use a client for this one.`);
      form(`Edit ${name}`, [field(title, old, title === 'Value' ? 10 : 1)], async (value) => {
        ensure(await load() === old);
        ensure(value === old || await save(value, old));
      });
    } catch (error) {
      confirm({ title: `Cannot edit ${name}`, body: el('p', {}, error.message), action: 'Reload', act: refresh });
    }
  });
  const remove = (command, part) => offer('Delete', command, () =>
    form(`Delete ${readable(part, 60)} from ${name}?`, [], async () => ensure(await change(command, part)), 'Delete'));

  const setTtl = (ttlMs) => form(`TTL of ${name}`, [field('Seconds, or empty for none', ttlMs > 0 ? String(Math.ceil(ttlMs / 1000)) : '')], async (seconds) => {
    if (!seconds.trim()) return change('PERSIST');
    ensure(Number(seconds) > 0, 'Enter a positive number of seconds.');
    return ensure(await change('PEXPIRE', Math.ceil(seconds * 1000)));
  });
  const rename = () => form(`Rename ${name}`, [field('Key', key)], async (to) => {
    ensure(await change('RENAMENX', to), 'That key exists already, so nothing was renamed.');
    go('keys', { db, key: to });
  });
  const ofValue = {
    string: () => edit('set', 'Value', () => read('GET'), (value, old) => change('SET', value, 'IFEQ', old, 'KEEPTTL')),
    'ReJSON-RL': () => edit('json.set', 'Value', () => read('JSON.GET', 'INDENT', '  ', 'NEWLINE', '\n', 'SPACE', ' '), (value) => change('JSON.SET', '$', value, 'XX')),
  };
  const adding = (type) => ADDING[type] && offer('Add', ADDING[type][0], () => form(`Add to ${name}`, fieldsOf(type), (...values) => add(db, key, type, values)));

  return {
    key: (type, ttlMs) => [
      (ofValue[type] ?? adding)(type),
      offer('Set TTL', 'pexpire', () => setTtl(ttlMs)),
      offer('Rename', 'renamenx', rename),
      offer('Delete key', 'del', () => form(`Delete ${name}?`, [], async () => ensure(await change('DEL')), 'Delete')),
    ],
    field: (part) => [edit('hsetex', 'Value', () => read('HGET', part), (value) => change('HSETEX', 'FXX', 'KEEPTTL', 'FIELDS', 1, part, value)), remove('hdel', part)],
    element: (at, shown) => [edit('lset', 'Value', () => read('LINDEX', at), (value) => change('LSET', at, value), shown)],
    member: (member) => [remove('srem', member)],
    scored: (member) => [edit('zadd', 'Score', async () => (await read('ZSCORE', member))?.toString(), async (score, old) => Number(score) === Number(old) || change('ZADD', 'XX', 'CH', score, member)), remove('zrem', member)],
    entry: (id) => [remove('xdel', id)],
  };
}
