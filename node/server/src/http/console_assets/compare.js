// The compare page: a side-by-side diff of two states of a database family. With DECODED, the node presents
// LangGraph's keys as threads, items and files (client/tools/src/history/console.rs).

import { el } from './dom.js';
import { byName, encode, moment, readable } from './words.js';
import { call, fitting, scan } from './api.js';
import { badge, code, empty, facts, fold, go, later, link, paged, quiet, some } from './widgets.js';
import { loadFamily } from './family.js';
import { typeName } from './value.js';

const KINDS = ['added', 'changed', 'removed'];
const OPEN_KEYS = 8;
const CHANGES = 20;
const VALUE_BYTES = 16 << 10;
/// Tokens of context on each side of a change in a long text.
const CONTEXT = 40;

/// Highlights the words between two texts' common prefix and suffix.
function marked(texts) {
  const [a, b] = texts.map((text) => text.match(/[\p{L}\p{M}\p{N}]{1,30}|[^]/gu) ?? []);
  const most = Math.min(a.length, b.length);
  let [head, tail] = [0, 0];
  while (head < most && a[head] === b[head]) head++;
  while (head + tail < most && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  return [a, b].map((words) => {
    const [end, part] = [words.length - tail, (from, to) => words.slice(Math.max(from, 0), to).join('')];
    return [head > CONTEXT && '…', part(head - CONTEXT, head), el('mark', {}, part(head, end)), part(end, end + CONTEXT), tail > CONTEXT && '…'];
  });
}

/// A row with the old and new text. Null means absent on that side.
function sides(part, texts) {
  const shown = texts.includes(null) ? texts : marked(texts);
  return el('div', { class: 'sides' }, ['del', 'ins'].map((side, at) => (texts[at] == null ? el('div', {})
    : el(side, {}, part && el('span', { class: 'member' }, part, texts[at] && ': '), shown[at]))));
}

function change([part, ...values], isJson, isDecoded) {
  const name = part == null ? null : readable(String(part));
  const row = sides(isJson ? name?.replace(/\["([A-Za-z_]\w*)"\]/g, '.$1') : name, values.map((raw) => (raw == null ? null : readable(String(raw), VALUE_BYTES))));
  if (values.some((raw) => raw?.length > VALUE_BYTES)) row.append(quiet(`Only the first ${VALUE_BYTES >> 10} KiB are compared here.`));
  else if (values[0] === values[1] && !isDecoded) row.append(quiet('The text is the same. A TTL differs, or a file was replaced.'));
  return row;
}

/// Rows for a key's type and expiry time, if they differ.
function properties(told) {
  const [types, deadlines] = ['type', 'deadline-ms'].map((name) => [told[`old-${name}`], told[`new-${name}`]]);
  if (types.some((type) => type == null || type === 'none')) return [];
  return [
    types[0] !== types[1] && sides('(type)', types.map(typeName)),
    deadlines[0] !== deadlines[1] && sides('(expires)', deadlines.map((ms) => (ms > 0 ? moment(ms) : 'never'))),
  ].filter(Boolean);
}

const changesOf = (db, other, key) => paged({
  first: 0,
  step: CHANGES,
  kind: 'changes',
  none: 'The elements are the same. The groups of a stream may differ.',
  render: (rows) => rows,
  async read(offset) {
    const told = await call(db, 'CAIRN.DB', 'CHANGES', key, ...other, 'LIMIT', offset, CHANGES, 'MAXLEN', VALUE_BYTES + 1);
    const isJson = [told['old-type'], told['new-type']].includes('ReJSON-RL');
    const next = offset + told.changes.length;
    return [next > offset && next < told.count ? next : null, [...(offset ? [] : properties(told)), ...told.changes.map((one) => change(one, isJson))]];
  },
});

/// The changed messages, fields or content of a thread, item or file.
const decodedChangesOf = (db, other, key) => later(async () => {
  const [rows, notes] = await call(db, 'CAIRN.DB', 'CHANGES', key, ...other, 'MAXLEN', VALUE_BYTES + 1, 'DECODED');
  return [some(rows, (row) => change(row, false, true), CHANGES), notes.length > 0 && el('div', { class: 'sides' }, facts(...notes))];
});

/// Returns the next cursor and entries of [key, kind of change, label]. A label is a noun and a name.
async function readEntries(db, other, cursor, isRaw) {
  const ask = (most, ...options) => scan(db, 'CAIRN.DB', 'DIFF', cursor, ...other, 'COUNT', most, ...options);
  if (!isRaw) return fitting(200, (most) => ask(most, 'DECODED'));
  const [next, ...lists] = await fitting(200, ask);
  return [next, lists.flatMap((keys, at) => keys.map((key) => [key, KINDS[at]]))];
}

function differences(db, from, isRaw) {
  const other = from === 'base' ? ['BASE'] : ['DB', encode(String(from))];
  let shown = 0;
  const entry = ([key, kind, label]) => fold([label && `${label[0]} `, code(readable(label?.[1] ?? key)), badge(kind, kind)],
    () => (label ? decodedChangesOf : changesOf)(db, other, key), shown++ < OPEN_KEYS, 'card flush');
  return paged({
    step: 25,
    kind: 'diff',
    none: isRaw ? 'The two have the same keys and values.' : 'The two have the same content.',
    order: ([a], [b]) => byName(a, b),
    render: (all) => all.map(entry),
    read: (cursor) => readEntries(db, other, cursor, isRaw),
  });
}

const chooser = (title, options, chosen, choose) => el('label', {}, title, el('select', { onchange: (event) => choose(event.target.value) },
  options.map(([value, words]) => el('option', { value, selected: String(value) === String(chosen) }, words))));

function choosers(state, family, from) {
  const titles = new Map(family.map((one) => [one.db, one.title]));
  const states = family.map((one) => [one.db, one.kind === 'snapshot' ? `${titles.get(one.origin)} at ${one.title}` : one.title]);
  state.branches.forEach((db, at) => {
    const name = state['branch-names'][at];
    if (!titles.has(db)) states.push([db, name ? `/${readable(name)}` : `Branch ${db}`]);
  });
  const sources = [...(state['base-ms'] > 0 ? [['base', 'Its fork or last merge']] : []), ...states];
  if (!sources.some(([value]) => String(value) === String(from))) sources.push([from, String(from)]);
  return el('div', { class: 'choosers' },
    chooser('From', sources, from, (chosen) => go('compare', { db: state.id, from: chosen })),
    chooser('To', states, state.db, (db) => go('compare', { db, from: from === 'base' ? null : from })));
}

/// The next state of the family: the newest snapshot of a database, or the one before a snapshot.
const neighbour = (state, family) => (family[family.findIndex((one) => one.db === state.db) + 1] ?? family[0]).db;

export async function comparePage(state, params) {
  // Load the family concurrently with the diff.
  const family = loadFamily(state);
  const from = params.from ?? (state['base-ms'] > 0 ? 'base' : neighbour(state, await family));
  if (from === state.db) return empty('There is nothing to compare with. Take a snapshot, or make a branch.');
  const isRaw = params.raw != null;
  const otherView = link('compare', { db: state.id, from, raw: isRaw ? null : 1 }, isRaw ? 'Show threads, items and files' : 'Show raw keys');
  return [later(async () => choosers(state, await family, from)), differences(state.id, from, isRaw), quiet(otherView)];
}
