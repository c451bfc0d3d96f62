// A patient's records as one FHIR R4 Bundle. Each record comes with what proves it: the receipt of its registration, and
// the key that compares its content with the commitment there. Anybody can check that without a node.
// The proof has the record's own bytes. Its entry has the resource that portable.js makes of them.
import { blake2b } from '../vendor/noble-hashes/blake2.js';
import { base64, fromBase64, hex, same, unhex } from './bytes.js';
import { Trouble } from './errors.js';
import { resourceIn } from './fhir.js';
import { mediaTypeOf, portableResources, RECORD } from './portable.js';
import { commitmentOf } from './records.js';

const CONTENT = 'urn:caretrace:content:';
const RECEIPT = 'urn:caretrace:receipt:';
const KEY = 'urn:caretrace:commitment-key';
const ABOUT = 'urn:caretrace:about';
const GAP = 'urn:caretrace:gap';
const GENDERS = ['female', 'male', 'other', 'unknown'];
const SUBSETTED = { system: 'http://terminology.hl7.org/CodeSystem/v3-ObservationValue', code: 'SUBSETTED' };

/** @typedef {{ member: string, cause: string, types: string[], as_of?: string | null, records?: string[] }} Gap */

const binary = (fullUrl, contentType, bytes) => (
  { fullUrl, resource: { resourceType: 'Binary', contentType, data: base64(bytes) } });

function entriesOf({ record, content, registered, commitmentKey, hospital, about }, resource) {
  // The commitment is to these very bytes; written anew, a resource may have others.
  const proof = {
    resourceType: 'Provenance',
    extension: [{ url: KEY, valueString: hex(commitmentKey) }, { url: ABOUT, valueString: JSON.stringify(about ?? {}) }],
    target: [{ reference: RECORD + record }],
    recorded: new Date(registered.timeMs).toISOString(),
    agent: [{ who: { display: hospital } }],
    entity: [CONTENT + record, RECEIPT + registered.transaction].map((reference) => ({ role: 'source', what: { reference } })),
  };
  return [
    { fullUrl: RECORD + record, resource },
    binary(CONTENT + record, mediaTypeOf(content), content), binary(RECEIPT + registered.transaction, 'application/octet-stream', registered.receipt),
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
const patientEntry = (patient, { id, name, birthDate, gender }) => ({
  fullUrl: patient,
  resource: {
    resourceType: 'Patient', ...id && { id: String(patient).split(':').at(-1) }, identifier: [{ system: 'urn:ietf:rfc:3986', value: patient }],
    ...name && { name: [{ text: String(name) }] }, ...GENDERS.includes(gender) && { gender }, ...birthDate && { birthDate: String(birthDate) },
  },
});

/** The `gaps` are in `meta`, because every entry but the Patient must have a proof. */
export function bundleOf(patient, records, gaps = [], { name = '', birth_date: birthDate = '', sex: gender = '' } = {}) {
  const stored = records.map(({ record, content, registered, about = {} }) => ({ record, content, custodian: registered.payer, about }));
  const resources = portableResources(patient, stored);
  // Records that were registered together have one receipt, and a Bundle has no name twice.
  const entries = new Map(records.flatMap((each) => entriesOf(each, resources.get(each.record))).map((entry) => [entry.fullUrl, entry]));
  return {
    resourceType: 'Bundle', ...gaps.length > 0 && { meta: { extension: gaps.map(extensionOf), tag: [SUBSETTED] } },
    type: 'collection', timestamp: new Date().toISOString(),
    identifier: { system: 'urn:ietf:rfc:3986', value: patient }, entry: [patientEntry(patient, { id: true, name, birthDate, gender }), ...entries.values()],
  };
}

const mismatch = (record) => new Trouble('record.commitment_mismatch', `${record} is not what the ledger commits to`);

/** Check every record of such a Bundle, and return their ids; `verify` checks a receipt. */
export async function checkBundle(bundle, verify) {
  const found = new Map(bundle.entry.map(({ fullUrl, resource }) => [fullUrl, resource]));
  // A record may be a Provenance too.
  const proofs = [...found].filter(([url, { resourceType }]) => resourceType === 'Provenance' && !String(url).startsWith(RECORD));
  const proven = new Set();
  const checked = await Promise.all(proofs.map(async ([url, { extension, target, entity }]) => {
    const [content, receipt] = entity.map(({ what }) => fromBase64(found.get(what.reference).data));
    const done = await verify(receipt);
    const record = target[0].reference.slice(RECORD.length);
    const commitment = await commitmentOf(done, record);
    const key = unhex(extension.find(({ url }) => url === KEY).valueString);
    // Attack: a further source makes an invented entry count as proven.
    if (entity.length !== 2 || !same(blake2b(content, { key, dkLen: 32 }), commitment)) throw mismatch(record);
    for (const each of [url, RECORD + record, ...entity.map(({ what }) => what.reference)]) proven.add(each);
    return { record, content, custodian: done.payer, about: JSON.parse(extension.find(({ url }) => url === ABOUT)?.valueString ?? '{}') };
  }));
  const resources = portableResources(bundle.identifier?.value, checked);
  for (const { record, content } of checked) {
    // Earlier releases have written each record as it is stored.
    const forms = [resources.get(record), resourceIn(content)].map((each) => JSON.stringify(each));
    const shown = found.get(RECORD + record);
    if (!forms.includes(JSON.stringify(shown)) && !(shown?.resourceType === 'Binary' && shown.data === base64(content))) throw mismatch(record);
  }
  // Attack: beside what is proven stands something else, or the same name twice with another content.
  const isProven = ({ fullUrl, resource }) => proven.has(fullUrl)
    && (resource === found.get(fullUrl) || JSON.stringify(resource) === JSON.stringify(found.get(fullUrl)));
  const [first] = bundle.entry;
  const hasPatient = JSON.stringify(first) === JSON.stringify(patientEntry(bundle.identifier?.value, { ...first?.resource, name: first?.resource.name?.[0]?.text }));
  if (!checked.length || !bundle.entry.slice(hasPatient ? 1 : 0).every(isProven)) {
    throw new Trouble('record.commitment_mismatch', 'a record without a proof');
  }
  return [...resources.keys()];
}
