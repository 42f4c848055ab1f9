// The indexes page: fields, indexing failures and a test query.

import { el, put } from './dom.js';
import { byName, bytes, encode, plural, readable } from './words.js';
import { call, fitting } from './api.js';
import { badge, code, empty, facts, fold, later, link, paged, quiet, search, some } from './widgets.js';
import { treeOf } from './json.js';
import { element, pair } from './value.js';

const HITS = 10;
const OPEN_HITS = 3;

const keyLink = (db, key) => link('keys', { db, key }, code(readable(key)));

function hit(db, { id, score, extra_attributes: fields }, isOpen) {
  const content = () => some(Object.entries(fields ?? {}), ([name, raw]) => (name === '$' && treeOf(raw)) || pair(name, element(String(raw))));
  return fold([keyLink(db, id), ' ', badge(`score ${Number(Number(score).toPrecision(3))}`)], content, isOpen, 'single');
}

function hits(db, index, query) {
  const total = quiet();
  async function read(offset) {
    const ask = (most, ...options) => call(db, 'FT.SEARCH', index, encode(query), ...options, 'WITHSCORES', 'LIMIT', offset, most, 'DIALECT', 2);
    const told = await fitting(HITS, ask).catch((error) => (error.isTooLong ? ask(1, 'NOCONTENT') : Promise.reject(error)));
    put(total, told.total_results > 0 && plural(told.total_results, 'document matches', 'documents match'));
    const next = offset + told.results.length;
    return [next > offset && next < told.total_results ? next : null, told.results.map((one, at) => hit(db, one, offset + at < OPEN_HITS))];
  }
  return [total, paged({ first: 0, step: HITS, read, render: (rows) => rows, none: 'No document matches.' })];
}

function failures(db, { 'indexing failures': failed, 'last indexing error': reason, 'last indexing error key': key }) {
  return failed > 0 && el('div', { class: 'problem warning' },
    el('strong', {}, `${plural(failed, 'document', 'documents')} could not be indexed`),
    reason !== 'N/A' && el('p', {}, keyLink(db, key), `: ${readable(reason, 1000)}`));
}

const field = ({ attribute, identifier, type, dim, approximate }) => el('span', { class: 'field' },
  code(`@${readable(attribute)}`), ` ${type.toLowerCase()}`, dim && ` of ${dim}`, approximate === 'YES' && ', approximate',
  identifier !== attribute && ` at ${readable(identifier)}`);

async function describe(db, index) {
  const info = await call(db, 'FT.INFO', index);
  const { key_type: type, prefixes } = info.index_definition;
  const results = el('div', { 'aria-live': 'polite' });
  return [
    facts(plural(info.num_docs, 'document', 'documents'), bytes(info.total_index_memory_sz_mb * 2 ** 20),
      [type === 'JSON' ? 'JSON at ' : 'hashes at ', code(`${prefixes.map((prefix) => readable(prefix)).join('*, ')}*`)],
      info.aliases.length && `aliases: ${info.aliases.map((alias) => readable(alias)).join(', ')}`,
      info.indexing && badge(`indexing: ${Math.floor(100 * info.percent_indexed)} %`, 'changed')),
    el('div', { class: 'fields' }, some(info.attributes, field)),
    failures(db, info['Index Errors']),
    info.advice && quiet(readable(info.advice, 1000)),
    search('Try a query', '', 'Search', (query) => put(results, hits(db, index, query.trim() || '*'))),
    results,
  ];
}

export async function indexesPage({ id: db }) {
  const all = (await call(db, 'FT._LIST')).sort(byName);
  if (!all.length) return empty('This database has no indexes. ', code('FT.CREATE'), ' creates one.');
  const card = (index) => el('section', { class: 'card' }, el('h3', {}, readable(index)), later(() => describe(db, index)));
  return el('div', { class: 'cards' }, some(all, card, 10));
}
