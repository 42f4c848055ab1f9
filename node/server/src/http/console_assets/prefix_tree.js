// Keys as a tree of prefixes that end with a colon. Keys are not stored in order, so each folder is a scan.

import { el, put } from './dom.js';
import { byName, count, plural, readable } from './words.js';
import { badge, button, code, empty, failure, fold, quiet, some } from './widgets.js';

/// A scan pauses after this many keys or this long, and asks whether to continue.
const STEP_KEYS = 10000;
const STEP_MS = 3000;

/// Groups keys that start with `prefix` by their next part.
function level(keys, prefix, isComplete, show) {
  const [folders, leaves] = [new Map(), []];
  for (const key of keys) {
    const folder = key.slice(0, key.indexOf(':', prefix.length) + 1);
    if (!folder) leaves.push(key);
    else if (folders.has(folder)) folders.get(folder).push(key);
    else folders.set(folder, [key]);
  }
  function folderRow(folder) {
    const below = folders.get(folder);
    const summary = [code(readable(folder.slice(prefix.length), 120)), ' ', badge(`${count(below.length)}${isComplete ? '' : '+'}`)];
    const content = () => (isComplete ? level(below, folder, true, show) : prefixTree(show, folder));
    return fold(summary, content, isComplete && show.chosen?.startsWith(folder), 'folder');
  }
  return [some([...folders.keys()].sort(byName), folderRow), some(leaves.sort(byName), (key) => show.row(key, key.slice(prefix.length)))];
}

/// `show.read(cursor, prefix)` scans keys, `show.row(key, rest)` renders one, and the folders of `show.chosen` start open.
export function prefixTree(show, prefix = '') {
  const [rows, foot, keys] = [el('div', {}), el('div', { class: 'more' }), new Set()];
  let cursor = '0';
  async function more() {
    foot.setAttribute('aria-busy', 'true');
    put(foot, el('p', { class: 'quiet loading' }, 'Loading…'));
    try {
      for (const [start, before] = [Date.now(), keys.size]; cursor != null && keys.size < before + STEP_KEYS && Date.now() - start < STEP_MS;) {
        const [next, found] = await show.read(cursor, prefix);
        found.filter((key) => key.startsWith(prefix)).forEach((key) => keys.add(key));
        cursor = next;
      }
      put(rows, level(keys, prefix, cursor == null, show));
      put(foot, cursor == null ? !keys.size && empty(show.none) : [quiet(`${plural(keys.size, 'key', 'keys')} so far.`), button('Scan more', more)]);
    } catch (error) {
      put(foot, failure(error), button('Try again', more));
    }
    foot.removeAttribute('aria-busy');
  }
  more();
  return [rows, foot];
}
