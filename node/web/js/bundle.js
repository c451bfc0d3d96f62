// A patient's records as one FHIR R4 Bundle. Each record comes with what proves it: the receipt of its registration, and
// the key that compares its content with the commitment there. Anybody can check that without a node.
import { blake2b } from '../vendor/noble-hashes/blake2.js';
import { base64, fromBase64, hex, same, unhex } from './bytes.js';
import { Trouble } from './errors.js';
import { resourceIn } from './fhir.js';
import { commitmentOf } from './records.js';

const RECORD = 'urn:caretrace:record:';
const CONTENT = 'urn:caretrace:content:';
const RECEIPT = 'urn:caretrace:receipt:';
const KEY = 'urn:caretrace:commitment-key';
const GAP = 'urn:caretrace:gap';
const SUBSETTED = { system: 'http://terminology.hl7.org/CodeSystem/v3-ObservationValue', code: 'SUBSETTED' };

/** @typedef {{ member: string, cause: string, types: string[], as_of?: string | null, records?: string[] }} Gap */

const binary = (fullUrl, contentType, bytes) => (
  { fullUrl, resource: { resourceType: 'Binary', contentType, data: base64(bytes) } });

function entriesOf({ record, content, registered, commitmentKey, hospital }) {
  const resource = resourceIn(content);
  const isPdf = String.fromCharCode(...content.slice(0, 5)) === '%PDF-';
  const type = resource ? 'application/fhir+json' : isPdf ? 'application/pdf' : 'application/octet-stream';
  // The commitment is to these very bytes; written anew, a resource may have others.
  const proof = {
    resourceType: 'Provenance',
    extension: [{ url: KEY, valueString: hex(commitmentKey) }],
    target: [{ reference: RECORD + record }],
    recorded: new Date(registered.timeMs).toISOString(),
    agent: [{ who: { display: hospital } }],
    entity: [CONTENT + record, RECEIPT + registered.transaction].map((reference) => ({ role: 'source', what: { reference } })),
  };
  return [
    resource ? { fullUrl: RECORD + record, resource } : binary(RECORD + record, type, content),
    binary(CONTENT + record, type, content), binary(RECEIPT + registered.transaction, 'application/octet-stream', registered.receipt),
    { fullUrl: `urn:caretrace:proof:${record}`, resource: proof },
  ];
}

/** @param {Gap} gap */
const extensionOf = ({ member, cause, types, as_of: asOf, records = [] }) => ({
  url: GAP,
  extension: [{ url: 'member', valueString: member }, { url: 'cause', valueCode: cause }, ...types.map((type) => ({ url: 'type', valueCode: type })),
    ...asOf ? [{ url: 'asOf', valueInstant: asOf }] : [], ...records.map((record) => ({ url: 'record', valueString: record }))],
});

/** The only entry without a proof. The ledger knows no names. */
const patientEntry = (patient, name, birthDate) => ({
  fullUrl: patient,
  resource: {
    resourceType: 'Patient', identifier: [{ system: 'urn:ietf:rfc:3986', value: patient }],
    ...name && { name: [{ text: String(name) }] }, ...birthDate && { birthDate: String(birthDate) },
  },
});

/** The `gaps` are in `meta`, because every entry but the Patient must have a proof. */
export function bundleOf(patient, records, gaps = [], { name = '', birth_date: birthDate = '' } = {}) {
  // Records that were registered together have one receipt, and a Bundle has no name twice.
  const entries = new Map(records.flatMap(entriesOf).map((entry) => [entry.fullUrl, entry]));
  return {
    resourceType: 'Bundle', ...gaps.length > 0 && { meta: { extension: gaps.map(extensionOf), tag: [SUBSETTED] } },
    type: 'collection', timestamp: new Date().toISOString(),
    identifier: { system: 'urn:ietf:rfc:3986', value: patient }, entry: [patientEntry(patient, name, birthDate), ...entries.values()],
  };
}

/** Check every record of such a Bundle, and return their ids; `verify` checks a receipt. */
export async function checkBundle(bundle, verify) {
  const found = new Map(bundle.entry.map(({ fullUrl, resource }) => [fullUrl, resource]));
  const proofs = [...found].filter(([, { resourceType }]) => resourceType === 'Provenance');
  const proven = new Set();
  const checked = await Promise.all(proofs.map(async ([url, { extension, target, entity }]) => {
    const [content, receipt] = entity.map(({ what }) => fromBase64(found.get(what.reference).data));
    const done = await verify(receipt);
    const record = target[0].reference.slice(RECORD.length);
    const commitment = await commitmentOf(done, record);
    const key = unhex(extension.find(({ url }) => url === KEY).valueString);
    const isShown = JSON.stringify(resourceIn(content)) === JSON.stringify(found.get(RECORD + record))
      || found.get(RECORD + record)?.data === base64(content);
    // Attack: a further source makes an invented entry count as proven.
    const isSame = isShown && entity.length === 2 && same(blake2b(content, { key, dkLen: 32 }), commitment);
    if (!isSame) throw new Trouble('record.commitment_mismatch', `${record} is not what the ledger commits to`);
    for (const each of [url, RECORD + record, ...entity.map(({ what }) => what.reference)]) proven.add(each);
    return record;
  }));
  // Attack: beside what is proven stands something else, or the same name twice with another content.
  const isProven = ({ fullUrl, resource }) => proven.has(fullUrl)
    && (resource === found.get(fullUrl) || JSON.stringify(resource) === JSON.stringify(found.get(fullUrl)));
  const [first] = bundle.entry;
  const hasPatient = JSON.stringify(first) === JSON.stringify(patientEntry(bundle.identifier?.value, first?.resource.name?.[0]?.text, first?.resource.birthDate));
  if (!checked.length || !bundle.entry.slice(hasPatient ? 1 : 0).every(isProven)) {
    throw new Trouble('record.commitment_mismatch', 'a record without a proof');
  }
  return [...new Set(checked)];
}
