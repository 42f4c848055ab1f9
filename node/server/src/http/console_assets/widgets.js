// Shared UI components.

import { el, put } from './dom.js';
import { count } from './words.js';

/// Returns a page's URL. It uses the fragment, which never reaches server logs.
export const href = (page, params = {}) => `#/${page}?${new URLSearchParams(Object.entries(params).filter(([, value]) => value != null))}`;
export const link = (page, params, ...children) => el('a', { href: href(page, params) }, children);
export const refresh = () => dispatchEvent(new Event('hashchange'));

export function go(page, params) {
  if (location.hash === href(page, params)) refresh();
  else location.hash = href(page, params);
}

export const tabs = (pages, current, params) => Object.entries(pages).map(([page, { title }]) =>
  el('a', { href: href(page, params), 'aria-current': page === current && 'page' }, title));

export const code = (...children) => el('code', {}, children);
export const quiet = (...children) => el('p', { class: 'quiet' }, children);
export const empty = (...children) => el('p', { class: 'empty' }, children);
export const badge = (words, kind = '') => el('span', { class: `badge ${kind}` }, words);
export const button = (title, onclick, kind) => el('button', { type: 'button', class: kind, onclick }, title);
export const facts = (...all) => quiet(all.filter(Boolean).map((fact) => el('span', { class: 'fact' }, fact)));
export const failure = (error) => el('p', { class: 'problem bad', role: 'alert' }, error.message);
export const section = (id, title, ...children) => el('section', {}, el('h2', {}, title), el('div', { id }, children));

/// A notice of the required permissions. Uppercase arguments are formatted as commands.
export const withheld = (...words) => el('p', { class: 'quiet' }, 'Shown to users who may execute ', words.map((word) => (/^[A-Z]/.test(word) ? el('code', {}, word) : word)), '.');

/// A table whose columns are [title, class] pairs. On narrow screens, each cell shows its column title.
export function table(columns, rows) {
  const cell = (content, at) => {
    const [title, kind] = columns[at];
    return el(at ? 'td' : 'th', { class: kind, 'data-name': title, scope: at ? null : 'row' }, el('span', {}, content));
  };
  return el('table', { class: 'stack named' },
    el('thead', {}, el('tr', {}, columns.map(([title, kind]) => el('th', { scope: 'col', class: kind }, title)))),
    el('tbody', {}, rows.map((cells) => el('tr', {}, cells.map(cell)))));
}

export function search(label, value, action, submit) {
  const input = el('input', { type: 'search', value, placeholder: label, 'aria-label': label, autocapitalize: 'none', spellcheck: 'false' });
  const onsubmit = (event) => {
    event.preventDefault();
    submit(input.value);
  };
  return el('form', { class: 'search', onsubmit }, input, el('button', {}, action));
}

/// A placeholder for the result or error of `load`. A late result cannot appear on another page.
export function later(load) {
  const place = el('div', { 'aria-busy': 'true' }, el('p', { class: 'quiet loading' }, 'Loading…'));
  load().catch(failure).then((result) => {
    put(place, result);
    place.removeAttribute('aria-busy');
  });
  return place;
}

/// A collapsible section whose content is rendered when first opened.
export function fold(summary, content, isOpen, kind) {
  const body = el('div', {}, isOpen && content());
  const ontoggle = () => body.hasChildNodes() || put(body, content());
  return el('details', { class: kind, open: isOpen, ontoggle }, el('summary', {}, summary), body);
}

/// Renders `step` items and a "Show more" button.
export function some(items, render, step = 50, from = 0) {
  const left = items.length - from - step;
  const next = el('div', { class: 'more' }, button(`Show more (${count(left)} left)`, () => next.replaceWith(...some(items, render, step, from + step))));
  return [...items.slice(from, from + step).map((item, at) => render(item, from + at)), ...(left > 0 ? [next] : [])];
}

/// A scan with few matches pauses after this long and asks whether to continue.
const SEARCH_MS = 3000;

/// A paginated list. `read` returns the next cursor (null at the end) and items. `render` turns items into rows.
export function paged({ first = '0', read, render, none, step = 50, order, kind = 'rows' }) {
  const [rows, foot] = [el('div', { class: kind }), el('div', { class: 'more' })];
  let [cursor, waiting] = [first, []];
  async function more() {
    foot.setAttribute('aria-busy', 'true');
    put(foot, el('p', { class: 'quiet loading' }, 'Loading…'));
    try {
      for (const start = Date.now(); cursor != null && waiting.length < step && Date.now() - start < SEARCH_MS;) {
        const [next, items] = await read(cursor);
        [cursor, waiting] = [next, waiting.concat(items)];
      }
      if (order) waiting.sort(order);
      const items = waiting.slice(0, step);
      rows.append(...await render(items));
      waiting = waiting.slice(step);
      if (cursor != null || waiting.length) put(foot, !items.length && quiet('Nothing new was found so far.'), button(items.length < step ? 'Continue searching' : 'Show more', more));
      else put(foot, !rows.hasChildNodes() && empty(none));
    } catch (error) {
      put(foot, failure(error), button('Try again', more));
    }
    foot.removeAttribute('aria-busy');
  }
  more();
  return [rows, foot];
}

/// A confirmation dialog. `act` receives the form's fields, and the dialog stays open if it fails.
export function confirm({ title, body, action, isDangerous, act }) {
  const [outcome, submit] = [el('div', {}), el('button', { class: isDangerous ? 'danger' : 'primary' }, action)];
  const cancel = button('Cancel', () => dialog.close());
  async function onsubmit(event) {
    event.preventDefault();
    // A change that was sent cannot be cancelled.
    submit.disabled = cancel.disabled = true;
    try {
      await act(Object.fromEntries(new FormData(event.target)));
      dialog.close();
    } catch (error) {
      put(outcome, failure(error));
      submit.disabled = cancel.disabled = false;
    }
  }
  const dialog = el('dialog', { 'aria-label': title, onclose: () => dialog.remove() },
    el('form', { onsubmit }, el('h2', {}, title), body, outcome, el('div', { class: 'actions' }, cancel, submit)));
  document.body.append(dialog);
  dialog.showModal();
}
