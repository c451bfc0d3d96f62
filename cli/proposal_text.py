"""Says what a proposal changes, and how a member has voted on it."""

from collections.abc import Sequence

from caretrace.answers.members import ProposedChange
from caretrace.answers.trail import TrailLine
from caretrace.client.wallet import Wallet
from cli.layout import is_brief, short_id


def format_new_member_role(role: str, *, treats: bool) -> str:
    """Describe a new member's role, and whether it treats patients."""
    return f"{'a' if role == 'validator' else 'an'} {role} that treats {'patients' if treats else 'no patients'}"


def format_change(wallet: Wallet, change: ProposedChange, *, in_words: bool = False) -> str:
    """Say what a proposal changes. Unless ``is_brief`` or ``in_words``, some kinds have only their subjects."""
    in_words = in_words or is_brief()
    # The kinds are the tags of the changes in ``caretrace.protocol.members``. Nodes show a vote for a protocol version
    # as "upgrade", and without ``holds`` it cancels one.
    if change.kind == "upgrade":
        what = "upgrade to" if change.holds else "cancel the upgrade to"
        words: list[object] = [what, "version", change.version, "at", change.at]
    elif change.kind == "treatment_ground":
        words = ["a treatment permits", "reads" if change.permits else "no reads"]
    elif change.kind == "succeed":
        words = [change.successor, "takes over from", change.name]
    elif change.kind == "officers":
        keys = ",".join(key[:8] for key in change.keys or ())
        why = "stolen" if change.at_once else "lost"
        if in_words:
            officers = f"{change.needed} of the officers {keys.replace(',', ', ')}"
            return f"replace the {why} keys of {change.name} with {officers}"
        words = ["officers of", change.name, f"({why}):", change.needed, "of", keys]
    elif change.kind == "join":
        words = ["admit", change.name, "as", format_new_member_role(change.role or "", treats=bool(change.treats))]
    elif change.kind == "treating":
        words = [change.name, "treats patients" if change.treats else "treats no patients"]
    elif in_words:
        return _format_right_change(wallet, change)
    else:
        words = [change.kind, change.name, change.role, change.office, change.prefix]
    return " ".join(str(word) for word in words if word)


def _format_right_change(wallet: Wallet, change: ProposedChange) -> str:
    """Say whether a change gives a right or ends it. Pipes get only its kind and its subjects."""
    match change.kind:
        case "prefix":
            return f"{change.name} {'gets' if change.holds else 'loses'} the company prefix {change.prefix}"
        case "regulator":
            return f"{change.name} {'oversees' if change.regulates else 'no longer oversees'} products"
        case "role":
            return f"{change.name} gets the role {change.role}"
        case "appoint":
            office = f"gets the office {change.office}" if change.office else "loses their office"
            return f"{wallet.shown(change.practitioner or '')} of {change.name} {office}"
    return f"{change.kind} {change.name}"


def format_vote(wallet: Wallet, entry: TrailLine) -> str:
    """Say what an entry proposes or votes on, for or against, and what it has decided; empty for other entries."""

    def quoted(change: ProposedChange) -> str:
        return f'"{format_change(wallet, change, in_words=True)}"'

    if not entry.change:
        return ""
    side = ""
    if entry.action == "vote":
        side = "for " if entry.approve else "against "
    parts = [side + quoted(entry.change)]
    for each in entry.decided or ():
        which = "it" if each.proposal == entry.proposal else f"{short_id(each.proposal)}, {quoted(each.change)},"
        parts.append(f"{which} is now {each.ending}")
    return "; ".join(parts)


def format_versions(versions: Sequence[int]) -> str:
    """Name ascending protocol versions: "version 8", "versions 7 and 8", "versions 4 to 8" or "versions 4, 6 and 8"."""
    *others, last = versions
    if not others:
        return f"version {last}"
    if len(others) > 1 and last - others[0] == len(others):
        return f"versions {others[0]} to {last}"
    return f"versions {', '.join(map(str, others))} and {last}"
