// The database search page.

import { el } from './dom.js';
import { ago, byName, bytes, decode, encode, plural } from './words.js';
import { batch, scan, session } from './api.js';
import { badge, facts, go, href, paged, search } from './widgets.js';

/// CAIRN.DB LIST omits databases 0 to 15.
const CLASSIC = Array.from({ length: 16 }, (_, db) => String(db));

const nameOf = (one) => decode(one.name ?? '') || String(one.db);

const row = (one) => el('a', { class: 'row', href: href('keys', { db: nameOf(one) }) },
  el('strong', {}, one.db === '0' && session.home && !session.is_tenant ? session.home : one.name ? nameOf(one) : `Database ${one.db}`),
  one.kind === 'branch' && badge('branch', 'branch'),
  facts(plural(one.keys, 'key', 'keys'), one.bytes > 0 && bytes(one.bytes), one['used-ms'] > 0 && `used ${ago(one['used-ms'])}`));

/// Looks up databases directly: the one that was typed, or else 0 to 15.
async function known(typed) {
  const all = typed ? [typed] : CLASSIC;
  // DBSIZE counts as an access, but is the only command that sums the shards of database 0.
  const told = await batch(all.map((db) => (CLASSIC.includes(db) ? [db, 'DBSIZE'] : [db, 'CAIRN.DB', 'INFO'])));
  return told.map(({ value }, at) => (value instanceof Object ? value : { db: all[at], keys: value }))
    .filter((one) => one.keys > 0 || one.name || one.snapshots > 0 || (one.db === '0' && one.keys === 0));
}

export async function databasesPage({ prefix = '' }) {
  const first = await known(prefix);
  const none = el('span', {}, prefix ? 'No name has this prefix. Names are case-sensitive, and numbers must match exactly.' : 'There are no databases.');
  // One busy agent's branches would bury all other databases.
  const isListed = (one) => (one.kind !== 'branch' || prefix.includes('/')) && !first.some(({ db }) => db === one.db);
  async function read(cursor) {
    const [next, found] = await scan(0, 'CAIRN.DB', 'LIST', cursor, ...(prefix ? ['PREFIX', encode(prefix)] : []), 'COUNT', 1000).catch((error) => {
      if (!error.message.startsWith('NOPERM')) throw error;
      none.textContent = 'Your user may not list databases. Type the whole name or number of yours.';
      return [null, []];
    });
    return [next, [...(cursor === '0' ? first : []), ...found.filter(isListed)]];
  }
  return [
    el('h2', {}, 'Databases'),
    search('Name or number', prefix, 'Find', (typed) => go('databases', { prefix: typed.trim() })),
    el('div', { class: 'card flush' }, paged({ read, render: (all) => all.map(row), none, step: 25, order: (a, b) => byName(nameOf(a), nameOf(b)) })),
  ];
}
