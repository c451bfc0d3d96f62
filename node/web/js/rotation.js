// Replaces a person's key by a new one, which locks out every device that has the old one.
import { random } from './bytes.js';
import { bodyOf, findMember, handIn, proven, required, sealed, signedBody } from './ledger.js';
import { get, ledgerNowS } from './node.js';
import { LIFETIME_S } from './outbox.js';

const UNKNOWN = 'signature.unknown_key';

/** Whether the node accepts this key as the person's current one. */
export const isInForce = (me) => get(me, `/v1/people/${me.did}`).then(() => true, (error) => {
  if (error.code === UNKNOWN) return false;
  throw error;
});

/** Have the ledger name the key of `next` instead of that of `me`. This can be repeated after an interruption. */
export async function rotate(me, network, next) {
  try {
    await findMember(me);
    const body = bodyOf(network, {
      nonce: random(16), untilS: ledgerNowS() + LIFETIME_S, payer: me.member, signers: [me.signingPublic, next.signingPublic],
      method: 'identity.rotate_key', args: { sealing_key: next.sealingPublic },
    });
    const [{ id, problem }] = await handIn(me, [await sealed(body, [await signedBody(me, body), await signedBody(next, body)])]);
    if (problem) throw problem;
    // Once the call is in a block, the node answers only the new key.
    required(await proven(me, network, id).catch((error) => {
      if (error.code !== UNKNOWN) throw error;
      return proven(next, network, id);
    }));
  } catch (error) {
    // An earlier try may have landed meanwhile.
    if (!(await isInForce(next))) throw error;
  }
}
