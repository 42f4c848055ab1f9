// Converts between raw strings and what a user types, with the quotes and escapes of redis-cli.

import { decode, encode, visible } from './words.js';

const ESCAPES = { n: '\n', r: '\r', t: '\t', b: '\b', a: '\x07' };

/// Whether a raw string survives a text field unchanged. A field would turn `\r\n` into `\n`.
export function isText(raw) {
  const words = decode(raw);
  return words != null && visible(words) === words;
}

export const escapeBytes = (raw) => raw.replace(/[^ -~]|\\/g, (byte) => (byte === '\\' ? '\\\\' : `\\x${byte.charCodeAt(0).toString(16).padStart(2, '0')}`));

export const unescapeBytes = (typed) => encode(typed).replace(/\\(?:x([0-9a-fA-F]{2})|([^]))/g,
  (_, hex, other) => (hex ? String.fromCharCode(parseInt(hex, 16)) : ESCAPES[other] ?? other));

/// Splits a command line into raw arguments.
export function splitLine(line) {
  const argument = /[ \t]*(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*)'|([^ \t"'][^ \t]*))(?=[ \t]|$)/y;
  const [rest, all] = [line.trim(), []];
  while (argument.lastIndex < rest.length) {
    const found = argument.exec(rest);
    if (!found) throw new Error('A quote is not closed, or is not followed by a space.');
    const [, double, single, bare] = found;
    all.push(double != null ? unescapeBytes(double) : encode(single?.replaceAll("\\'", "'") ?? bare));
  }
  return all;
}
