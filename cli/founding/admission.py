"""A hospital and one member of a network exchange the hospital's card and an invite, and compare six words.

The hospital listens and the member dials it. So a running node never accepts a stranger.
"""

import secrets
from collections.abc import Callable

import msgspec

from caretrace.client.errors import CareTraceError, Exit
from caretrace.protocol.invite import load_invite
from cli.founding.invitation import Invitation
from cli.founding.meeting import Consent, Hello, News, Numbers, Terms, compare_words, meeting_of, stopped
from cli.founding.new_member import Newcomer
from cli.founding.spoken_words import NUMBER_BYTES, promise_of, words_of
from cli.home import Card
from cli.questions import say
from node.proxy import Proxy

_HOSPITAL, _MEMBER = "hospital", "member"


def await_invite(me: Newcomer, *, yes: bool) -> bytes:
    """Wait for a member to connect, give it this hospital's card, and return its invite.

    Raises:
        CareTraceError: the member has left, or the words were not confirmed.
    """
    invitation = Invitation("admission", me.card.addresses[0], me.card.member().node_key)
    number = secrets.token_bytes(NUMBER_BYTES)
    with meeting_of(me.node_seed, invitation.secret) as meeting:
        meeting.lines.listen(me.config.listen)
        say(f"Send this to a member of the network, and call them:\n\n  caretrace members invite {invitation.text()}\n")
        while not meeting.names:
            line, message = meeting.receive()
            if isinstance(message, News):
                meeting.names[line] = "the member"
        meeting.tell_all(Hello(me.card, promise_of(number)))
        terms = meeting.expect(Terms)
        found = load_invite(terms.content)
        if terms.promises.get(_HOSPITAL) != promise_of(number) or found.invite.name != me.card.name:
            raise CareTraceError("founding.cheated", "the invite is for another hospital", exit_code=Exit.UNVERIFIED)
        meeting.tell_all(Numbers({_HOSPITAL: number}))
        words = words_of(_both(me.card, terms), terms.promises, meeting.expect(Numbers).numbers)
        members = ", ".join(each.name for each in found.invite.members)
        say(f"{found.invite.inviter} invites you to the network {found.genesis.body.name} of {members}.")
        compare_words(words, is_waived=yes)
        meeting.tell_all(Consent())
        meeting.expect(Consent)
    return terms.content


def deliver_invite(
    invitation: Invitation, node_seed: bytes, proxy: Proxy | None, write_invite: Callable[[str], bytes]
) -> tuple[Card, bytes]:
    """Dial a hospital, and send it the invite for its name. Return its card and that invite.

    Raises:
        CareTraceError: the hospital cannot be reached or has left, or the words were not confirmed.
    """
    number = secrets.token_bytes(NUMBER_BYTES)
    with meeting_of(node_seed, invitation.secret) as meeting:
        meeting.names[meeting.lines.call(invitation.address, invitation.node_key, proxy)] = "the hospital"
        meeting.tell_all(News((), 2))
        hello = meeting.expect(Hello)
        card = hello.card
        if card.member().node_key != invitation.node_key:
            raise stopped(f"the card of {card.name} has the key of another machine")
        terms = Terms(write_invite(card.name), {_HOSPITAL: hello.promise, _MEMBER: promise_of(number)})
        meeting.tell_all(terms)
        numbers = meeting.expect(Numbers).numbers | {_MEMBER: number}
        words = words_of(_both(card, terms), terms.promises, numbers)
        meeting.tell_all(Numbers(numbers))
        say(f"{card.name} at {', '.join(card.addresses)} wants to join.")
        compare_words(words, is_waived=False)
        meeting.tell_all(Consent())
        meeting.expect(Consent)
    return card, terms.content


def _both(card: Card, terms: Terms) -> bytes:
    return msgspec.msgpack.encode([card, terms.content])
