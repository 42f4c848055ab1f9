// Human-readable formatting of numbers, times and bytes.

export const list = (value) => (Array.isArray(value) ? value : []);
export const number = (value) => (Number.isFinite(value) ? value : null);
export const text = (value) => (value == null ? '' : String(value));

export const count = (value) => (number(value) == null ? '–' : Math.round(value).toLocaleString('en'));
export const plural = (n, one, many) => `${count(n)} ${n === 1 ? one : many}`;

function scaled(value, units) {
  if (number(value) == null) return '–';
  const [size, unit] = units.find(([size]) => value >= size) || units[units.length - 1];
  const shown = value / size;
  return `${shown.toLocaleString('en', { maximumSignificantDigits: shown >= 1000 ? 4 : 3 })} ${unit}`;
}
export const bytes = (value) => scaled(value, [[2 ** 40, 'TiB'], [2 ** 30, 'GiB'], [2 ** 20, 'MiB'], [2 ** 10, 'KiB'], [1, 'bytes']]);
export const cores = (value) => (number(value) == null ? '–' : value.toLocaleString('en', { maximumFractionDigits: 2 }));
export const micros = (value) => scaled(value, [[1e6, 's'], [1e3, 'ms'], [1, 'µs']]);

export function span(seconds) {
  if (number(seconds) == null) return '–';
  if (seconds < 1) return 'a moment';
  const units = [[86400, 'day'], [3600, 'hour'], [60, 'minute'], [1, 'second']];
  const [size, unit] = units.find(([size]) => seconds >= size) || [1, 'second'];
  const n = Math.floor(seconds / size);
  return `${n} ${unit}${n === 1 ? '' : 's'}`;
}

export function moment(ms) {
  const [at, now] = [new Date(ms), new Date()];
  return at.toDateString() === now.toDateString() ? at.toLocaleTimeString() : at.toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' });
}

export const ago = (ms) => (ms > 0 ? `${span((Date.now() - ms) / 1000)} ago` : '–');
export const byName = new Intl.Collator('en', { numeric: true }).compare;

// Keys and values are transferred as raw strings, with one character per byte.

export const encode = (typed) => Array.from(new TextEncoder().encode(typed), (byte) => String.fromCharCode(byte)).join('');

/// Decodes a raw string as UTF-8, or returns null if invalid. With `isCut`, it may end mid-character.
export function decode(raw, isCut = false) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(raw, (it) => it.charCodeAt(0)), { stream: isCut });
  } catch {
    return null;
  }
}

function escaped(character) {
  const code = character.charCodeAt(0).toString(16);
  return code.length > 2 ? `\\u${code.padStart(4, '0')}` : `\\x${code.padStart(2, '0')}`;
}

/// Escapes invisible and bidirectional control characters.
export const visible = (words) => words.replace(/[\0-\x08\x0b-\x1f\x7f-\x9f\u200b\u202a-\u202e\u2066-\u2069\ufeff]/g, escaped);

/// Formats the first `most` bytes of a raw string. Binary data is escaped as in redis-cli.
export function readable(raw, most = 200) {
  const [part, isCut] = [raw.slice(0, most), raw.length > most];
  return visible(decode(part, isCut) ?? part.replace(/[^ -~]/g, escaped)) + (isCut ? '…' : '');
}
