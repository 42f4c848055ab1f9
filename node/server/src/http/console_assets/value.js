// The value of one key, a page at a time.

import { el } from './dom.js';
import { byName, bytes, decode, plural, readable, span } from './words.js';
import { batch, call, fitting, scan, valueOf } from './api.js';
import { badge, code, empty, facts, fold, later, paged, quiet, some } from './widgets.js';
import { documentTree, treeOf } from './json.js';

const ELEMENTS = 50;
const SHORT_BYTES = 300;
const SHORT_BINARY_BYTES = 24;
/// Chunk size for reading strings. Larger fields are loaded only when expanded.
const PIECE_BYTES = 32 << 10;

export const typeName = (type) => ({ 'ReJSON-RL': 'JSON', zset: 'sorted set', vectorset: 'vector set', trietype0: 'suggestions' })[type] ?? type;
export const pair = (name, value) => el('div', { class: 'pair' }, code(readable(String(name))), el('div', {}, value));

/// Appends buttons to an element's row.
const withButtons = (row, buttons) => (buttons?.some(Boolean) ? el('div', { class: 'editable' }, row, buttons) : row);

const asText = (raw) => el('pre', { tabindex: 0 }, readable(raw, Infinity));

function whole(raw) {
  const tree = treeOf(raw);
  return tree ? [tree, fold(el('span', { class: 'quiet' }, 'As text'), () => asText(raw), false)] : asText(raw);
}

/// Renders a raw string. A large one is truncated until expanded.
export function element(raw) {
  const most = decode(raw.slice(0, SHORT_BYTES), true) == null ? SHORT_BINARY_BYTES : SHORT_BYTES;
  if (raw.length <= most) return code(readable(raw, most));
  return fold([code(readable(raw, most / 3)), ' ', badge(bytes(raw.length))], () => whole(raw), false);
}

const rows = (options) => paged({ render: (all) => all, none: 'It is empty.', step: ELEMENTS, ...options });

async function string(db, key, length) {
  if (length <= PIECE_BYTES) return length ? whole(await call(db, 'GET', key) ?? '') : empty('It is empty.');
  async function read(from) {
    const raw = await call(db, 'GETRANGE', key, from, from + PIECE_BYTES + 3);
    // Extend the chunk to a UTF-8 character boundary.
    const end = PIECE_BYTES + raw.slice(PIECE_BYTES).match(/^[\x80-\xbf]{0,3}/)[0].length;
    return [raw.length > end ? from + end : null, [asText(raw.slice(0, end))]];
  }
  return rows({ first: 0, read, step: 1 });
}

const hash = (db, key, _, edit) => rows({
  read: (cursor) => fitting(ELEMENTS, (most) => scan(db, 'HSCAN', key, cursor, 'COUNT', most, 'NOVALUES')),
  order: byName,
  async render(fields) {
    const ask = async (command, all) => (await batch(all.map((field) => [db, command, key, field]))).map(valueOf);
    const lengths = await ask('HSTRLEN', fields);
    const short = await ask('HGET', fields.filter((_, at) => lengths[at] <= PIECE_BYTES));
    const long = (field) => later(async () => whole(await call(db, 'HGET', key, field) ?? ''));
    return fields.map((field, at) => {
      const raw = lengths[at] <= PIECE_BYTES ? short.shift() ?? '' : null;
      const value = raw == null ? fold(badge(bytes(lengths[at])), () => long(field), false) : element(raw);
      return withButtons(pair(field, value), edit?.field(field, raw ?? lengths[at]));
    });
  },
});

const set = (db, key, _, edit) => rows({
  read: (cursor) => fitting(ELEMENTS, (most) => scan(db, 'SSCAN', key, cursor, 'COUNT', most)),
  order: byName,
  render: (members) => members.map((member) => withButtons(el('div', { class: 'single' }, element(member)), edit?.member(member))),
});

/// Pages through elements by rank. An oversized element does not block the following ones.
const ranked = (length, range, row) => rows({
  first: 0,
  async read(from) {
    const found = await fitting(ELEMENTS, async (most) => (await range(from, from + most - 1)).map((one, at) => row(one, from + at))).catch((error) => {
      if (!error.isTooLong) throw error;
      return [pair('', quiet(error.message))];
    });
    return [found.length && from + found.length < length ? from + found.length : null, found];
  },
});

const list = (db, key, length, edit) => ranked(length, (...range) => call(db, 'LRANGE', key, ...range),
  (raw, at) => withButtons(pair(at, element(raw)), edit?.element(at, raw, length)));
const zset = (db, key, length, edit) => ranked(length, (...range) => call(db, 'ZRANGE', key, ...range, 'WITHSCORES'),
  ([raw, score]) => withButtons(pair(score, element(raw)), edit?.scored(raw, score)));

const stream = (db, key, _, edit) => rows({
  first: '+',
  read: (before) => fitting(ELEMENTS, async (most) => {
    const entries = await call(db, 'XREVRANGE', key, before, '-', 'COUNT', most);
    return [entries.length < most ? null : `(${entries.at(-1)[0]}`, entries];
  }),
  render: (entries) => entries.map(([id, words]) => withButtons(pair(id, some(words.filter((_, at) => at % 2 === 0), (field, at) =>
    el('div', {}, el('code', { class: 'member' }, `${readable(field)}: `), element(words[2 * at + 1])))), edit?.entry(id))),
});

const vectorSet = (db, key) => rows({
  first: '-',
  read: (after) => fitting(ELEMENTS, async (most) => {
    const names = await call(db, 'VRANGE', key, after, '+', most);
    const attributes = (await batch(names.map((name) => [db, 'VGETATTR', key, name]))).map(valueOf);
    return [names.length < most ? null : `(${names.at(-1)}`, names.map((name, at) => pair(name, element(attributes[at] ?? '')))];
  }),
});

const suggestions = (db, key, length) => ranked(length, async (from, to) => (await call(db, 'FT.SUGGET', key, '', 'MAX', to + 1)).slice(from), (raw, at) => pair(at + 1, element(raw)));

async function artifact(db, key) {
  const stat = await call(db, 'CAIRN.STAT', key);
  return el('div', { class: 'rows' }, Object.entries(stat ?? {}).map(([name, value]) => pair(name, code(String(value)))));
}

/// Per type: renderer, length command, and length unit (singular and plural).
const TYPES = {
  string: [string, 'STRLEN', 'byte', 'bytes'],
  hash: [hash, 'HLEN', 'field', 'fields'],
  set: [set, 'SCARD', 'member', 'members'],
  zset: [zset, 'ZCARD', 'member', 'members, by score'],
  list: [list, 'LLEN', 'element', 'elements'],
  stream: [stream, 'XLEN', 'entry', 'entries, the newest first'],
  vectorset: [vectorSet, 'VCARD', 'element', 'elements, with their attributes'],
  trietype0: [suggestions, 'FT.SUGLEN', 'string', 'strings, the best first'],
  'ReJSON-RL': [(db, key) => documentTree(db, key)],
  artifact: [artifact],
};

/// `edit` makes the buttons. Without it, the value is read-only.
export async function valueView(db, key, edit) {
  const [told, ttl, memory] = await batch([[db, 'TYPE', key], [db, 'PTTL', key], [db, 'MEMORY', 'USAGE', key]]);
  const type = valueOf(told);
  if (!TYPES[type]) return empty(type === 'none' ? 'This key is not there. It may have expired.' : `The console cannot show a ${type}.`);
  const [show, lengthCommand, ...units] = TYPES[type];
  const length = lengthCommand && await call(db, lengthCommand, key);
  return [
    facts(typeName(type), lengthCommand && plural(length, ...units), memory.value && `${bytes(memory.value)} of memory`, ttl.value >= 0 && `expires in ${span(ttl.value / 1000)}`),
    edit && el('div', { class: 'actions' }, edit.key(type, ttl.value)),
    el('div', { class: 'content' }, await show(db, key, length, edit)),
  ];
}
