// Lets the tests run on Node.js 18, which Debian 12 and Ubuntu 24.04 have.
import { webcrypto } from 'node:crypto';

globalThis.crypto ??= webcrypto;

/** Puts only `setTimeout` under the control of `context.mock.timers`. */
export function mockTimeouts(context) {
  try {
    context.mock.timers.enable({ apis: ['setTimeout'] });
  } catch (error) {
    if (error.code !== 'ERR_INVALID_ARG_TYPE') throw error;
    context.mock.timers.enable(['setTimeout']);
  }
}
