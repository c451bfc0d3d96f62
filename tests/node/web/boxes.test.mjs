// Key boxes open as docs/spec/key-boxes.md says. Patients keep their sheets for years, so these bytes must never change.
import assert from 'node:assert/strict';
import test from 'node:test';

const web = new URL('../../../node/web/js/', import.meta.url);
const { makeSheet, openWith, readSheet, sealFor } = await import(new URL('boxes.js', web));
const { fromBase64, hex } = await import(new URL('bytes.js', web));
const { newSecrets } = await import(new URL('keys.js', web));

// Made from the specification with Python's `cryptography`.
const CODE = 'OIBAB-CDEFG-HJKLM-NPQRS-TUVW2Y';
const PLACE = '0c985baa2d5c6542ba91a6bc08a976225f4d47c3a7475e6bd96ec1ad1bb340b8';
const BOX = fromBase64('AAAAAAAAAAAAAAAARB2aNx+06GBl01foK+VegK49f4VT1m1n2Wryodgzizx5x8fY8ybsZ8UxitjprA0a9vIKOOV08yFYzM8TUsZVOCV0z3ZjMcz2p9IRVBuBzRN8sGJL7TuL7mBF'
  + 'LLwK3mq7+Eaqz7Pbi2ZyI4clUsnk9SRa7ahBOKbo6KID8Y28VFrBysn+Yqcc5eidzVoYmW1SgDizr+2ndeNqfFETRgK+lU5K56RCzD2ouOzDarpouMoXD+t+/f0F4ge+oxbO7H2q');

test('a sheet opens its box, however its code is typed', async () => {
  globalThis.fetch = async (path, { body }) => new Response(path === '/v1/key-box' && hex(body) === PLACE ? BOX : '');
  for (const typed of [CODE, CODE.toLowerCase(), ' 018ab cdefg–hjklm.npqrs\ntuvw２y ']) {
    const { signing, sealing, inception, name } = await openWith(readSheet(typed));
    assert.deepEqual([signing[31], sealing[31], inception[31], name], [1, 2, 3, 'Jörg']);
  }
});

test('a wrong code and a changed box are named', async () => {
  for (const typed of ['', CODE.slice(1), `${CODE}A`, CODE.replace('2', '9'), CODE.replace('A', 'Ä')]) {
    assert.throws(() => readSheet(typed), { code: 'sheet.malformed' });
  }
  globalThis.fetch = async () => new Response(BOX.slice(1));
  await assert.rejects(openWith(readSheet(CODE)), { code: 'key_box.damaged' });
});

test('the length of a box tells nothing about the name', async () => {
  const sheet = makeSheet();
  assert.deepEqual(readSheet(sheet.code).secret, sheet.secret);
  for (const name of ['A', '漢'.repeat(40)]) {
    const { boxes: [{ sealed }] } = await sealFor([sheet], { ...newSecrets(), name });
    assert.equal(sealed.length, 2 * 204);
  }
});
