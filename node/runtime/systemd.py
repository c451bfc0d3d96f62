"""Tells systemd that a service of ``Type=notify`` has started, by the protocol of sd_notify(3)."""

import logging
import os
import socket

log = logging.getLogger("caretrace.runtime")


def notify_started() -> None:
    """Report that the process listens, if systemd has started it. A quorum depends on others, and is not awaited."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):  # Linux's abstract namespace
        address = f"\0{address[1:]}"
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.sendto(b"READY=1", address)
    except OSError as error:
        log.warning("could not tell systemd that the service has started: %s", error)
