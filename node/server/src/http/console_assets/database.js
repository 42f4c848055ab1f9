// The shared layout of the pages for a database, branch or snapshot.

import { el } from './dom.js';
import { bytes, moment, plural, span } from './words.js';
import { badge, facts, later, link, tabs } from './widgets.js';
import { loadState } from './family.js';
import { changeButtons } from './changes.js';
import { keysPage } from './keys.js';
import { historyPage } from './history.js';
import { comparePage } from './compare.js';
import { indexesPage } from './indexes.js';
import { modelsPage } from './models.js';
import { commandLinePage } from './command_line.js';

export const DATABASE_PAGES = {
  keys: { title: 'Keys', show: keysPage },
  history: { title: 'History', show: historyPage },
  compare: { title: 'Compare', show: comparePage },
  indexes: { title: 'Indexes', show: indexesPage },
  models: { title: 'Models', show: modelsPage },
  cli: { title: 'Command line', show: commandLinePage },
};

const summary = (state, origin) => facts(
  origin && [state.kind === 'snapshot' ? 'of ' : 'merges into ', link('history', { db: origin.id }, origin.title)],
  state.kind === 'snapshot' && moment(state['made-ms']),
  plural(state.keys, 'key', 'keys'),
  bytes(state.bytes),
  state.maxmemory > 0 && `its family holds ${bytes(state['family-bytes'])} of ${bytes(state.maxmemory)}`,
  state['ttl-ms'] > 0 && `expires after ${span(state['ttl-ms'] / 1000)} without use`,
  state['schedule-seconds'] > 0 && `snapshots ${span(state['schedule-seconds'])} apart`);

export async function databasePage(page, params) {
  const state = await loadState(params.db ?? '0');
  const originDb = state.kind === 'snapshot' ? state.origin : state['merges-into'];
  const origin = originDb >= 0 ? await loadState(String(originDb)) : null;
  return [
    el('div', { class: 'title' },
      el('div', {}, el('h2', {}, state.title), state.kind && [badge(state.kind, state.kind), summary(state, origin)]),
      state.kind && el('div', { class: 'actions' }, changeButtons(state, origin))),
    el('nav', { class: 'tabs', 'aria-label': 'Pages of this database' }, tabs(DATABASE_PAGES, page, { db: state.id })),
    later(async () => DATABASE_PAGES[page].show(state, params)),
  ];
}
