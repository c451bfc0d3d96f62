// A table that spreadsheets open in every country, in the form of `as_excel_tsv` in cli/trail_formats.py.
//
// It is tab-separated UTF-16 with a byte order mark. An apostrophe before a cell keeps it a text.

/** @param {unknown[][]} rows */
export function encodeSpreadsheet(rows) {
  const cell = (/** @type {unknown} */ value) => {
    const text = [value ?? ''].flat().join('; ').replace(/[\p{Cc}\u2028\u2029]/gu, ' ').trim();
    // Attack: a patient's name runs as a formula. A number such as 007 must not change either.
    // The pattern finds a leading =, +, - or @, also in full width, and a text that looks like a number or a date.
    const isKept = typeof value !== 'number' && /^(?:[=+\-@\uff1d\uff0b\uff0d\uff20]|[0-9][0-9.,:/eE+-]*$)/.test(text);
    return `"${isKept ? '\'' : ''}${text.replaceAll('"', '""')}"`;
  };
  const text = `\ufeff${rows.map((cells) => `${cells.map(cell).join('\t')}\r\n`).join('')}`;
  const bytes = new DataView(new ArrayBuffer(2 * text.length));
  for (let at = 0; at < text.length; at += 1) bytes.setUint16(2 * at, text.charCodeAt(at), true);
  return bytes.buffer;
}
