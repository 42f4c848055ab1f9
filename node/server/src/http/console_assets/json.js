// JSON as a tree.

import { el } from './dom.js';
import { decode, encode, plural, visible } from './words.js';
import { call } from './api.js';
import { fold, later, some } from './widgets.js';

const OPEN_LEVELS = 2;
const OPEN_MEMBERS_MAX = 12;
const SHORT_CHARACTERS = 300;

/// A number's source text. A JavaScript number would round large IDs.
class Digits extends String {}

const parse = (source) => JSON.parse(source, (_, value, context) => (typeof value === 'number' ? new Digits(context?.source ?? value) : value));
const label = (name) => name != null && el('span', { class: 'member' }, `${visible(String(name))}: `);

function leaf(name, value) {
  const source = value instanceof Digits ? String(value) : visible(JSON.stringify(value));
  const shown = (words) => el('span', { class: typeof value === 'string' ? 'string' : 'literal' }, words);
  if (source.length <= SHORT_CHARACTERS) return el('div', { class: 'leaf' }, label(name), shown(source));
  return fold([label(name), shown(`${source.slice(0, 60)}…`)], () => shown(source), false);
}

function node(name, value, level) {
  if (!(value instanceof Object) || value instanceof Digits || !Object.keys(value).length) return leaf(name, value);
  const members = Object.entries(value);
  const size = Array.isArray(value) ? `[${plural(members.length, 'item', 'items')}]` : `{${plural(members.length, 'member', 'members')}}`;
  const isSmall = members.length <= OPEN_MEMBERS_MAX;
  const children = () => some(members, ([member, child]) => node(member, child, isSmall ? level + 1 : OPEN_LEVELS));
  return fold([label(name), el('span', { class: 'quiet' }, size)], children, level === 0 || (level < OPEN_LEVELS && isSmall));
}

/// The tree of a raw string that holds an object or an array, or else null.
export function treeOf(raw) {
  try {
    return /^\s*[[{]/.test(raw) ? el('div', { class: 'tree' }, node(null, parse(decode(raw) ?? ''), 0)) : null;
  } catch {
    return null;
  }
}

/// Renders a document as a tree. A subtree too large for one reply is loaded member by member.
export async function documentTree(db, key, path = '$') {
  const ask = (command) => call(db, command, key, encode(path));
  try {
    return el('div', { class: 'tree' }, parse(decode(await ask('JSON.GET') ?? '[]')).map((value) => node(null, value, 0)));
  } catch (error) {
    const [type] = error.isTooLong ? (await ask('JSON.TYPE')).flat() : [];
    if (type !== 'object' && type !== 'array') throw error;
    const [found] = await ask(type === 'object' ? 'JSON.OBJKEYS' : 'JSON.ARRLEN');
    const names = type === 'object' ? found.map((name) => decode(name)) : [...Array(found).keys()];
    const member = (name) => fold(label(name), () => later(() => documentTree(db, key, `${path}[${JSON.stringify(name)}]`)), false);
    return el('div', { class: 'tree' }, some(names, member));
  }
}
