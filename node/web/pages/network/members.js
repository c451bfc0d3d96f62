// What a node's status says about the members, and where the map draws them. No page is needed for this.
//
// `validators` are the members that may vote, and `voters` those that do now. All others are observers. The `primary`
// proposes the blocks. `quorum` says how many votes the node has, and how many a block needs.

/**
 * @typedef {object} Peer
 * @property {string} name
 * @property {boolean} connected
 * @property {number | null} height
 * @property {number | null} latency_ms
 * @property {string} [why]
 * @property {string} [via]
 * @property {string} [release]
 * @property {string} [unreachable_since]
 */

/**
 * @typedef {object} Status the answer of `GET /v1/status`
 * @property {string} member
 * @property {'pbft' | 'raft'} engine
 * @property {number} height
 * @property {number} time_ms
 * @property {string | null} primary
 * @property {string[]} validators
 * @property {string[]} voters
 * @property {Peer[]} peers
 * @property {{ have: number, need: number }} quorum
 * @property {boolean} ready
 * @property {string} [release]
 * @property {{ severity: string, code: string, subject: string, text: string }[]} [conditions]
 * @property {{ version: number }} protocol
 */

/**
 * @typedef {object} Member
 * @property {string} name
 * @property {'well' | 'behind' | 'abstains' | 'silent' | 'unknown'} state
 * @property {number | null} height
 * @property {boolean} isOwn
 * @property {boolean} isObserver
 * @property {boolean} leads
 * @property {string} [via] the member that relays the connection
 * @property {string} [since] when it fell silent
 */

// As BEHIND_BLOCKS_MAX of the node, and one more: a vote reports the block before its own.
const BEHIND_BLOCKS_MAX = 3;

/**
 * The node's own member, then the validators, then the observers. If the node `isSilent`, nothing is known of the others.
 * @param {Status} status
 * @returns {Member[]}
 */
export function membersOf(status, isSilent = false) {
  const { validators, voters, quorum } = status;
  /** @type {Peer[]} */
  const all = [{ name: status.member, connected: true, height: status.height, latency_ms: null }, ...status.peers];
  // One member may report a height that does not exist. Most cannot, so the median stands for the network.
  const heights = all.flatMap(({ connected, height }) => (connected && height !== null ? [height] : [])).sort((a, b) => a - b);
  const newest = Math.max(status.height, heights[Math.floor((heights.length - 1) / 2)]);
  const [own, ...others] = all.map(({ name, connected, height: reported, via, unreachable_since: since }) => {
    const [isOwn, isObserver] = [name === status.member, !validators.includes(name)];
    // An observer gets no votes, and asks for the others' heights only now and then. They would seem to be behind.
    const height = isOwn || validators.includes(status.member) ? reported : null;
    /** @type {Member['state']} */
    let state = 'well';
    if (isSilent) state = isOwn ? 'silent' : 'unknown';
    else if (!connected) state = 'silent';
    else if (height !== null && newest - height > BEHIND_BLOCKS_MAX) state = 'behind';
    else if (!isObserver && !voters.includes(name)) state = 'abstains';
    const leads = !isSilent && name === status.primary && voters.includes(name) && quorum.have >= quorum.need;
    return { name, state, height, isOwn, isObserver, leads, via, since };
  });
  return [own, ...others.sort((a, b) => Number(a.isObserver) - Number(b.isObserver) || a.name.localeCompare(b.name, 'en', { numeric: true }))];
}

/**
 * Whether the network works for this node, and how many more validators may fail.
 * @param {Status} status
 * @returns {{ kind: 'works' | 'alone' | 'last' | 'notReady' | 'stopped', level: 'good' | 'warn' | 'bad', spare: number }}
 */
export function verdictOf({ quorum, validators, ready }) {
  const spare = quorum.have - quorum.need;
  if (spare < 0) return { kind: 'stopped', level: 'bad', spare };
  if (!ready) return { kind: 'notReady', level: 'bad', spare };
  if (spare === 0) return { kind: validators.length === 1 ? 'alone' : 'last', level: 'warn', spare };
  return { kind: 'works', level: 'good', spare };
}

/**
 * The places of members on a ring, in per cent of the map, clockwise from the top.
 * @param {number} count
 */
export function ringOf(count) {
  const radius = count > 1 ? 50 : 0;
  const places = Array.from({ length: count }, (_, i) => {
    const angle = (2 * Math.PI * i) / count;
    return { x: 50 + radius * Math.sin(angle), y: 50 - radius * Math.cos(angle) };
  });
  // An odd ring has no member at its bottom. Stretch it, so that it fills the map.
  const stretch = count > 1 ? 100 / Math.max(...places.map(({ y }) => y)) : 1;
  return places.map(({ x, y }) => ({ x: Math.round(x), y: Math.round(y * stretch) }));
}
