// The keys page: the key list beside the selected value. Narrow screens show one at a time.

import { el, put } from './dom.js';
import { byName, encode, readable } from './words.js';
import { batch, fitting, scan } from './api.js';
import { badge, button, code, empty, go, href, later, paged, search } from './widgets.js';
import { typeName, valueView } from './value.js';

/// Longer keys are listed without their types, so that a page of them fits into a request.
const TYPED_KEY_BYTES = 2000;

export function keysPage({ id: db }, { match, key: first }) {
  const pattern = match ? encode(/[*?[]/.test(match) ? match : `*${match.replaceAll('\\', '\\\\')}*`) : '*';
  const [page, value] = [el('div', { class: 'split' }), el('div', { id: 'value', class: 'card', tabindex: -1 })];

  function show(key) {
    page.classList.toggle('chosen', key != null);
    put(value, key == null ? empty('Choose a key to see its value.')
      : [button('‹ All keys', () => choose(null), 'back'), el('h3', {}, code(readable(key, 400) || '""')), later(() => valueView(db, key))]);
  }

  // Update the URL without re-rendering, so that the list keeps its scroll position.
  function choose(key, row) {
    const before = page.querySelector('[aria-current]');
    before?.removeAttribute('aria-current');
    row?.setAttribute('aria-current', 'true');
    history.pushState(null, '', href('keys', { db, match, key }));
    show(key);
    (row ? value : before)?.focus();
  }

  function row(key, type) {
    const onclick = (event) => {
      if (event.ctrlKey || event.metaKey || event.shiftKey) return;
      event.preventDefault();
      choose(key, event.currentTarget);
    };
    return el('a', { class: 'row', href: href('keys', { db, match, key }), 'aria-current': key === first, onclick },
      code(readable(key, 120) || '""'), type && badge(typeName(type)));
  }

  const keys = paged({
    read: (cursor) => fitting(match ? 5000 : 500, (most) => scan(db, 'SCAN', cursor, 'MATCH', pattern, 'COUNT', most)),
    order: byName,
    step: 30,
    none: match ? 'No key matches.' : 'There are no keys.',
    async render(all) {
      const isTyped = (key) => key.length <= TYPED_KEY_BYTES;
      const types = await batch(all.filter(isTyped).map((key) => [db, 'TYPE', key]));
      return all.map((key) => row(key, isTyped(key) && types.shift().value));
    },
  });
  const finder = search('Key or pattern', match, 'Find', (typed) => go('keys', { db, match: typed }));
  put(page, el('div', { id: 'keys' }, finder, el('div', { class: 'card flush' }, keys)), value);
  show(first);
  return page;
}
