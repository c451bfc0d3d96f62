// A link from the hospital's EHR opens the summary at once. Any other link waits for a click, because each read is in the patient's trail.
const KEY = 'caretrace.launch';
// Whoever finds an abandoned login page must not read a chart by logging in.
const LOGIN_MS_MAX = 120_000;

/** Remember the address if a page of `gateway.launch_origins` has linked to it. The login that may follow forgets the referrer. */
export function rememberLaunch() {
  if (!location.hash) return;
  const origins = document.documentElement.dataset.launchOrigins?.split(' ') ?? [];
  const [navigation] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType('navigation'));
  // A page that is loaded again keeps its referrer, whichever patient it shows by then.
  const isFromEhr = navigation?.type === 'navigate' && document.referrer && origins.includes(new URL(document.referrer).origin);
  if (isFromEhr) sessionStorage.setItem(KEY, JSON.stringify({ address: location.hash, until: Date.now() + LOGIN_MS_MAX }));
  else sessionStorage.removeItem(KEY);
}

/** Tell, only once, whether the EHR has linked to the current address. */
export function takeLaunch() {
  try {
    const { address, until } = JSON.parse(sessionStorage.getItem(KEY) ?? '{}');
    sessionStorage.removeItem(KEY);
    return address === location.hash && Date.now() < until;
  } catch {
    return false; // Some private windows have no storage.
  }
}
