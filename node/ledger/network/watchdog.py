"""Ends a connection that has gone silent: nothing else reports a frozen peer or a cut cable."""

from node.ledger.network.peers import NetworkLimits
from node.ledger.network.yamux import Muxer

# After this many intervals a peer is pinged in any case, to measure the latency.
_LATENCY_INTERVALS = 10
# A peer that sends this much in an interval is pinged too. Its own ping waits behind its data, so it hears nothing.
_BUSY_BYTES = 2048
# A relay passes bytes on in whole frames, each of which takes seconds on a slow network link. It watches its own
# connections.
_RELAYED_PATIENCE = 4


class PingWatchdog:
    """Pings the peer of one connection. It counts intervals, so no peer is blamed if this process was suspended."""

    def __init__(self, muxer: Muxer, limits: NetworkLimits) -> None:
        """Send the first ping."""
        self._muxer = muxer
        self._interval_s = limits.ping_interval_s
        self._silent_pings_max = limits.silent_pings_max * (_RELAYED_PATIENCE if muxer.via else 1)
        self._intervals = self._heard_interval = 0
        self._heard_bytes = muxer.received_bytes
        self._frames_when_heard = muxer.sent_frames
        self._silent_pings = 1
        muxer.ping()

    def check(self, idle_intervals: int) -> None:
        """Ping the peer or end the connection, if that is due. Call it at each ping interval.

        A peer that has just sent anything, even its own ping, is rarely pinged. If nothing was sent to it since then
        either, the next ping waits for ``idle_intervals``. This saves most of an idle node's work.
        """
        muxer = self._muxer
        if muxer.is_closed:
            return
        self._intervals += 1
        if arrived_bytes := muxer.received_bytes - self._heard_bytes:
            self._silent_pings = 0
            self._heard_bytes = muxer.received_bytes
            self._heard_interval = self._intervals
            self._frames_when_heard = muxer.sent_frames
            # The peer is alive. Ping it only if it is busy, or if the latency is due to be measured.
            if arrived_bytes < _BUSY_BYTES and self._intervals % (_LATENCY_INTERVALS * idle_intervals):
                return
        elif self._is_idle and self._intervals - self._heard_interval < idle_intervals:
            return
        if self._silent_pings == self._silent_pings_max:
            muxer.abort(f"no answer to ping for {self._silent_pings * self._interval_s:g} s")
            return
        muxer.ping()
        self._silent_pings += 1

    @property
    def _is_idle(self) -> bool:
        return not self._silent_pings and self._muxer.sent_frames == self._frames_when_heard
