// What the steps of Share have in common.
import { words } from '../../words/words.js';
import { h, icon } from '../view.js';

const STEPS = [1, 2, 3];

/** @type {(href: string, label?: string) => HTMLElement} */
export const backLink = (href, label = words('app.back')) => h('a', { class: 'link back', href }, label);

/**
 * The way back, and how far she has come.
 * @param {number} step
 * @param {HTMLElement} back
 */
export function stepHead(step, back) {
  const bars = STEPS.map((each) => h('span', { class: each <= step ? 'bar on' : 'bar' }));
  return h('div', { class: 'step-head' }, back, h('p', { class: 'soft' }, bars, words('letIn.step', { step, steps: STEPS.length })));
}

/**
 * A fact that she should know before she signs.
 * @type {(iconName: string, content: unknown, attributes?: object) => HTMLElement}
 */
export const notice = (iconName, content, attributes = {}) => h('div', { class: 'notice', ...attributes }, icon(iconName), h('div', {}, content));

/**
 * A consequence of her choice that she may not want.
 * @type {(content: unknown) => HTMLElement}
 */
export const caution = (content) => h('div', { class: 'card cautious' }, icon('alert'), h('div', {}, content));
