// An MRN is sent as `system|value`. `Mrn` in node/formats/fhir/mrn.py reads it for the node.

/**
 * The part that people know. A system has no bar, but a value may.
 * @param {string | null | undefined} mrn
 */
export const mrnValue = (mrn) => mrn?.slice(mrn.indexOf('|') + 1) ?? '';
