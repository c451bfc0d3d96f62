// What the network's page computes from blocks and samples. No page is needed for this.
//
// A sample is one interval of `GET /v1/last-hour`. `calls` counts the network's transactions, `commit_ms` is the time
// of this node's slowest request, and `lag` the number of blocks that the slowest validator is behind.

/** @typedef {{ transaction?: string, method: string, member: string, done: number, refused: number }} Call */
/** @typedef {{ time_ms: number, calls: number, commit_ms: number | null, lag: number | null }} Sample */
/** @typedef {{ time_ms: number, kind: string, member?: string, height?: number }} NetworkEvent */
/** @typedef {{ started_ms: number, now_ms: number, interval_ms: number, samples: Sample[], events: NetworkEvent[] }} LastHour */

export const HOUR_MS = 3_600_000;
const SPAN_MS_MIN = 300_000;

/**
 * Count calls by what they did, refusals first. All versions of a call count as one.
 * @param {Call[]} calls
 */
export function deedsOf(calls) {
  /** @type {Map<string, { method: string, member: string, isRefused: boolean, count: number }>} */
  const deeds = new Map();
  for (const isRefused of [true, false]) {
    for (const call of calls) {
      // A later version of a call has its number after a slash: "study.withdraw/2".
      const [method, count] = [call.method.split('/')[0], isRefused ? call.refused : call.done];
      const key = `${method} ${call.member} ${isRefused}`;
      if (count) deeds.set(key, { method, member: call.member, isRefused, count: count + (deeds.get(key)?.count ?? 0) });
    }
  }
  return [...deeds.values()];
}

/**
 * One figure for each interval since the node started, for at least five minutes and at most an hour.
 * An interval without a sample is a gap.
 * @param {LastHour} hour
 * @param {'calls' | 'commit_ms' | 'lag'} figure
 */
export function seriesOf({ started_ms: started, now_ms: now, interval_ms: interval, samples }, figure) {
  const known = new Map(samples.map((sample) => [sample.time_ms, sample[figure]]));
  const first = Math.max(Math.floor(Math.min(started, now - SPAN_MS_MIN) / interval), Math.ceil((now - HOUR_MS) / interval));
  const times = Array.from({ length: Math.floor(now / interval) - first + 1 }, (_, i) => (first + i) * interval);
  return { times: times.map((time) => time / 1000), values: times.map((time) => known.get(time) ?? null) };
}

/**
 * The samples of each minute as one, the newest first.
 * @param {Sample[]} samples
 * @returns {Sample[]}
 */
export function minutesOf(samples) {
  /** @type {Map<number, Sample>} */
  const minutes = new Map();
  for (const { time_ms: time, calls, commit_ms: commit, lag } of samples) {
    const minute = time - (time % 60_000);
    const sum = minutes.get(minute) ?? { calls: 0, commit_ms: null, lag: null };
    minutes.set(minute, { time_ms: minute, calls: sum.calls + calls, commit_ms: highest([sum.commit_ms, commit]), lag: highest([sum.lag, lag]) });
  }
  return [...minutes.values()].reverse();
}

/** @param {(number | null)[]} values */
export function highest(values) {
  const known = values.filter((value) => value !== null);
  return known.length ? Math.max(...known) : null;
}
