// Reads a usual range that a laboratory has written as text: "135-145", "3,5 bis 5,1 mmol/l", "<5".

const NUMBER = String.raw`([-+]?(?:\d+(?:[.,]\d+)?|\.\d+))`;
// A unit is one word that cannot be the rest of a number, such as "mmol/l", or a power such as "10*9/L".
const UNIT = String.raw`\s*([^\s\d.,:-]\S*|10\S+)?`;
const BETWEEN = new RegExp(String.raw`^${NUMBER}\s*(?:[-–—]|\.\.\.?|to|bis)\s*${NUMBER}${UNIT}$`, 'i');
const ONE_SIDED = new RegExp(String.raw`^(<=?|>=?|≤|≥|up to|bis|ab)\s*${NUMBER}${UNIT}$`, 'i');
// "4.000" and "150,000" are decimals in one country, and thousands in another.
const AMBIGUOUS = /^[-+]?[1-9]\d{0,2}[.,]\d{3}$/;
// The specific gravity of urine. A measured value near 1 shows that these are decimals.
const NEAR_ONE = /^1[.,]0\d\d$/;
const LENGTH_MAX = 60;

/** @typedef {{value: number, unit?: string}} Limit */

/**
 * Return the limits; none if the text says more than a range, or can be read in two ways.
 * @param {string} text
 * @param {number} measured
 * @returns {{low?: Limit, high?: Limit, isExclusive?: boolean}}
 */
export function rangeInText(text, measured = NaN) {
  const bare = text.length > LENGTH_MAX ? '' : text.replace(/^[([](.*)[)\]]$/, '$1').trim();
  const [both, one] = [BETWEEN.exec(bare), ONE_SIDED.exec(bare)];
  // For "<5", `first` is the sign and `second` the number.
  const [, first, second, unit] = both ?? one ?? [];
  const isGravity = NEAR_ONE.test(first) && NEAR_ONE.test(second) && Math.round(measured) === 1;
  if (!second || (!isGravity && (AMBIGUOUS.test(first) || AMBIGUOUS.test(second)))) return {};
  const limit = (/** @type {string} */ written) => ({ value: Number(written.replace(',', '.')), unit });
  if (both) return limit(first).value <= limit(second).value ? { low: limit(first), high: limit(second) } : {};
  return { [/^(>|≥|ab)/i.test(first) ? 'low' : 'high']: limit(second), isExclusive: first === '<' || first === '>' };
}
