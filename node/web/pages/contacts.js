// Telephone numbers that a tap dials.
import { words } from '../words/words.js';
import { html } from './template.js';

/** @typedef {{ phone: string, name: string, relationship: string }} Contact */

/**
 * Return a text with a link for each telephone number in it. The "(0)" of "+44 (0)20" is not dialled.
 * A number has at least 7 characters, such as "030 1234-56", and is no part of a word or an address. `split` puts the
 * numbers at the odd places.
 * @param {string} text
 */
export const withPhoneLinks = (text) => text.split(/((?<![\w@./])[+(]?\d[\d ()./-]{5,}\d(?![\w@]))/).map((piece, place) =>
  (place % 2 ? html`<a class="phone" href="tel:${piece.replace(/(?<=^\+\d+ ?)\(0\)|[^\d+]/g, '')}">${piece}</a>` : piece));

/** @param {Contact[]} contacts */
export const contactLinks = (contacts) => contacts.map(({ phone, name, relationship }, place) => html`${place ? ' · ' : ''}${
  relationship ? [name, `(${relationship})`].join(' ').trim() : words('patient.phone')} ${withPhoneLinks(phone)}`);
