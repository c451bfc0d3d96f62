"""An auditor lists who has tried to read a patient's records, and proves that no line is missing.

    python check_trail.py west did:key:...

Any hospital's node will do: the program checks the validators' signatures itself.
"""

import sys

from caretrace import Client, VerificationError


def main(node: str, patient: str) -> None:
    """Print the reads. Exit with an error unless the trail is proved to be complete."""
    with Client(node) as client:
        # Compare this with the id that the members have published. The wallet accepts no other network from now on.
        print("network:", client.status().chain_id)
        try:
            trail = client.trails.of_patient(patient)
        except VerificationError as error:
            sys.exit(f"do not rely on {node}: {error}")

    for line in trail.lines:
        if line.action == "read":
            result = "served" if line.served else "permitted" if line.outcome == "ok" else line.code
            print(line.time, line.actor, "of", line.member, "for", line.purpose, line.record, result)
        elif line.action == "unknown":
            print(line.time, "may be a read: only a newer CareTrace can explain", line.transaction)
    if not trail.is_complete:
        sys.exit("\n".join(["lines may be missing", *trail.gaps]))
    print(f"complete: {len(trail.lines)} lines until {trail.until:%Y-%m-%d %H:%M} UTC")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2])
