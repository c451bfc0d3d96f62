"""A hospital and one member of a network exchange the hospital's card and an invite, and compare six words.

The hospital listens and the member dials it. So a running node never accepts a stranger.

1. The hospital sends its *card*, which has its name and public keys, and its commitment to a nonce.
2. The member sends the *invite* (``caretrace.protocol.invite``), with both commitments.
3. The hospital reveals its nonce, and then the member. Both derive the words from these (``spoken_words``).
4. People compare the words by telephone, and each side confirms. The members still have to vote on the admission.
"""

import secrets
from collections.abc import Callable

import msgspec

from caretrace.client.errors import CareTraceError, Exit
from caretrace.protocol.invite import load_invite
from caretrace.protocol.signatures import SigningKey
from cli.founding.invitation import Invitation
from cli.founding.meeting import (
    AttendanceUpdate,
    Confirmation,
    ContentToConfirm,
    Hello,
    RevealedNonces,
    confirm_authentication_words,
    founding_stopped_error,
    open_founding_session,
)
from cli.founding.new_member import JoiningMember
from cli.founding.spoken_words import NONCE_BYTES, authentication_words, commit_to_nonce
from cli.prompts import print_status
from node.proxy import Proxy
from node.settings.membership import MemberCard

_HOSPITAL = "hospital"
_MEMBER = "member"


def await_invite(me: JoiningMember, *, yes: bool) -> bytes:
    """Wait for a member to connect, give it this hospital's card, and return its invite.

    Raises:
        CareTraceError: the member has left, or the words were not confirmed.
    """
    invitation = Invitation("admission", me.card.addresses[0], me.card.member().node_key)
    nonce = secrets.token_bytes(NONCE_BYTES)
    with open_founding_session(me.node_seed, invitation.secret) as meeting:
        meeting.transport.listen(me.config.listen)
        print_status(
            f"Send this to a member of the network, and call them:\n\n  caretrace members invite {invitation.text()}\n"
        )
        while not meeting.names:
            connection_id, message = meeting.receive()
            if isinstance(message, AttendanceUpdate):
                meeting.names[connection_id] = "the member"
        meeting.broadcast(Hello(me.card, commit_to_nonce(nonce)))
        terms = meeting.expect(ContentToConfirm)
        found = load_invite(terms.content)
        if terms.promises.get(_HOSPITAL) != commit_to_nonce(nonce) or found.invite.name != me.card.name:
            raise CareTraceError("founding.cheated", "the invite is for another hospital", exit_code=Exit.UNVERIFIED)
        meeting.broadcast(RevealedNonces({_HOSPITAL: nonce}))
        words = authentication_words(_both(me.card, terms), terms.promises, meeting.expect(RevealedNonces).numbers)
        members = ", ".join(each.name for each in found.invite.members)
        print_status(f"{found.invite.inviter} invites you to the network {found.genesis.body.name} of {members}.")
        confirm_authentication_words(words, is_waived=yes)
        meeting.broadcast(Confirmation())
        meeting.expect(Confirmation)
    return terms.content


def deliver_invite(
    invitation: Invitation,
    node_seed: SigningKey,
    proxy: Proxy | None,
    write_invite: Callable[[str], bytes],
    *,
    yes: bool,
) -> tuple[MemberCard, bytes]:
    """Dial a hospital, and send it the invite for its name. Return its card and that invite.

    Raises:
        CareTraceError: the hospital cannot be reached or has left, or the words were not confirmed.
    """
    nonce = secrets.token_bytes(NONCE_BYTES)
    with open_founding_session(node_seed, invitation.secret) as meeting:
        meeting.names[meeting.transport.dial(invitation.address, invitation.node_key, proxy)] = "the hospital"
        meeting.broadcast(AttendanceUpdate((), 2))
        hello = meeting.expect(Hello)
        card = hello.card
        if card.member().node_key != invitation.node_key:
            raise founding_stopped_error(f"the card of {card.name} has the key of another machine")
        terms = ContentToConfirm(write_invite(card.name), {_HOSPITAL: hello.promise, _MEMBER: commit_to_nonce(nonce)})
        meeting.broadcast(terms)
        nonces = meeting.expect(RevealedNonces).numbers | {_MEMBER: nonce}
        words = authentication_words(_both(card, terms), terms.promises, nonces)
        meeting.broadcast(RevealedNonces(nonces))
        print_status(f"{card.name} at {', '.join(card.addresses)} wants to join.")
        confirm_authentication_words(words, is_waived=yes)
        meeting.broadcast(Confirmation())
        meeting.expect(Confirmation)
    return card, terms.content


def _both(card: MemberCard, terms: ContentToConfirm) -> bytes:
    return msgspec.msgpack.encode([card, terms.content])
