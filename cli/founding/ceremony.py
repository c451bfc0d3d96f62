"""A founding over the network: what the hospital that invites does, and what each other founder does.

Nobody has to trust the inviting hospital. Each founder checks its own entry in the draft, and the words show that all
have the same draft. One command takes part in one draft only, so nobody can try drafts until the words fit.

1. Each founder sends a ``Hello``: its *card*, which has its name and public keys, and its commitment to a nonce.
2. The inviting hospital sends the *draft* of the genesis, with all commitments.
3. All reveal their nonces, and derive six *words* (``spoken_words``), which people compare by telephone.
4. Each signs the draft. The inviting hospital stores the genesis, and hands it out.

A founder whose connection breaks after it has signed can connect again, and then gets the genesis in place of a draft.
"""

import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from caretrace.client.errors import CareTraceError, Exit
from caretrace.keys.private_file import write_private
from caretrace.protocol.genesis import GenesisError, check_body, load_file
from cli.founding.draft import GenesisDraft, format_draft_summary, load_draft, sign_draft, with_signature
from cli.founding.invitation import Invitation
from cli.founding.meeting import (
    AttendanceUpdate,
    Confirmation,
    ContentToConfirm,
    FoundingSession,
    GenesisStored,
    Hello,
    RevealedNonces,
    SignedGenesis,
    confirm_authentication_words,
    founding_stopped_error,
    open_founding_session,
)
from cli.founding.new_member import JoiningMember
from cli.founding.spoken_words import NONCE_BYTES, authentication_words, commit_to_nonce
from cli.home import run_as_home_owner
from cli.prompts import ask_until_valid, print_status
from node.proxy import configured_proxy
from node.settings.config import is_multiaddr
from node.settings.membership import MemberCard

_FETCH_S = 600.0
"""How long the inviting hospital keeps the genesis ready for a founder whose connection broke."""


def host_founding(
    me: JoiningMember,
    count: int,
    write_draft: Callable[[Sequence[MemberCard]], GenesisDraft],
    *,
    yes: bool,
    invitation_file: Path | None = None,
) -> SignedGenesis:
    """Invite the other founders, have all sign a draft of their cards, and store the genesis.

    Raises:
        CareTraceError: a founder has left or declined, so there is no network.
    """
    invitation = Invitation("founding", me.card.addresses[0], me.card.member().node_key)
    name = me.card.name
    nonce = secrets.token_bytes(NONCE_BYTES)
    with open_founding_session(me.node_seed, invitation.secret) as meeting, ExitStack() as undo:
        meeting.transport.listen(me.config.listen)
        if invitation_file:
            write_private(invitation_file, f"{invitation.text()}\n".encode(), replace=True)
            # The next run of a script must not hand out the invitation of a founding that has failed.
            undo.callback(invitation_file.unlink, missing_ok=True)
        print_status(f"Send this to the other founders, and call them:\n\n  caretrace join {invitation.text()}\n")
        hellos = _gather(meeting, _hello(me, nonce), count)
        draft = write_draft([each.card for each in hellos])
        terms = ContentToConfirm(draft.body, {each.card.name: each.promise for each in hellos})
        meeting.broadcast(terms)
        nonces = {guest: each.numbers.get(guest, b"") for guest, each in meeting.collect(RevealedNonces).items()}
        nonces[name] = nonce
        words = authentication_words(terms.content, terms.promises, nonces)
        meeting.broadcast(RevealedNonces(nonces))
        draft = with_signature(draft, name, _signature(me, draft, words, yes=yes))
        for guest, consent in meeting.collect(Confirmation, is_last=True).items():
            draft = with_signature(draft, guest, consent.signature)
        founded = SignedGenesis(draft.render())
        _store(me, founded)
        undo.pop_all()
        _hand_out(meeting, founded, [each.card for each in hellos])
    return founded


def join_founding(me: JoiningMember, invitation: Invitation, *, yes: bool) -> SignedGenesis:
    """Take part in a founding, and store the genesis.

    Raises:
        CareTraceError: the draft is wrong about this hospital, or the founding was stopped.
    """
    name = me.card.name
    nonce = secrets.token_bytes(NONCE_BYTES)
    with open_founding_session(me.node_seed, invitation.secret) as meeting:
        connection_id = meeting.transport.dial(
            invitation.address, invitation.node_key, configured_proxy(me.home, me.config)
        )
        meeting.names[connection_id] = "the inviting hospital"
        meeting.send(connection_id, _hello(me, nonce))
        print_status("Connected. Waiting for the other founders.")
        first: ContentToConfirm | SignedGenesis = meeting.expect(ContentToConfirm | SignedGenesis, _show_news)  # type: ignore[arg-type]
        if isinstance(first, ContentToConfirm):
            draft = GenesisDraft(first.content, check_body(first.content), {})
            founders = {member.name for member in draft.genesis.body.members}
            is_mine = draft.genesis.member(name) == me.card.member() and first.promises.get(name) == commit_to_nonce(
                nonce
            )
            if not is_mine or first.promises.keys() != founders:
                detail = f"the draft is wrong about {name}'s keys or about the founders; nothing was signed"
                raise CareTraceError("founding.card_differs", detail, exit_code=Exit.UNVERIFIED)
            meeting.send(connection_id, RevealedNonces({name: nonce}))
            words = authentication_words(first.content, first.promises, meeting.expect(RevealedNonces).numbers)
            meeting.send(connection_id, Confirmation(_signature(me, draft, words, yes=yes)))
        founded = first if isinstance(first, SignedGenesis) else meeting.expect(SignedGenesis)
        _store(me, founded)
        meeting.send(connection_id, GenesisStored())
    return founded


def _hello(me: JoiningMember, nonce: bytes) -> Hello:
    return Hello(me.card, commit_to_nonce(nonce))


def _show_news(news: AttendanceUpdate) -> None:
    print_status(f"Here so far: {', '.join(news.present)} ({len(news.present)} of {news.count}).")


def _gather(meeting: FoundingSession, own: Hello, count: int) -> list[Hello]:
    """Wait until all founders have connected. One who leaves frees their place."""
    hellos = {own.card.name: own}
    while len(hellos) < count:
        connection_id, message = meeting.receive()
        if connection_id in meeting.names:
            gone = hellos.pop(meeting.names.pop(connection_id))
            meeting.transport.disconnect(connection_id)
            print_status(f"{gone.card.name} has left ({len(hellos)} of {count}).")
        elif not isinstance(message, Hello):
            meeting.transport.disconnect(connection_id)
            continue
        elif objection := _objection(meeting, connection_id, message.card, [each.card for each in hellos.values()]):
            print_status(f"A connection was refused: {objection}.")
            meeting.refuse(connection_id, objection)
            continue
        else:
            hellos[message.card.name] = message
            meeting.names[connection_id] = message.card.name
            print_status(f"{message.card.name} has come ({len(hellos)} of {count}).")
        meeting.broadcast(AttendanceUpdate(tuple(hellos), count))
    return list(hellos.values())


def _objection(meeting: FoundingSession, connection_id: int, card: MemberCard, present: Sequence[MemberCard]) -> str:
    if any(card.name == each.name for each in present):
        return f"the name {card.name} is taken"
    if not card.addresses or not all(map(is_multiaddr, card.addresses)) or len(card.roles) != 1:
        return f"the card of {card.name} has no valid address or role"
    if twin := next((each for each in present if _marks(each) & _marks(card)), None):
        return f"{card.name} has the address or a key of {twin.name}"
    if not meeting.transport.is_authenticated_as(connection_id, card.member().node_key):
        return f"the card of {card.name} has the key of another machine"
    return ""


def _marks(card: MemberCard) -> set[str]:
    return {*card.addresses, card.organisation_key, card.node_key, card.service_key, card.encryption_key}


def _signature(me: JoiningMember, draft: GenesisDraft, words: str, *, yes: bool) -> bytes:
    """Show the draft, have the words compared, and return this founder's signature."""
    print_status(f"\n{format_draft_summary(draft)}\n")
    confirm_authentication_words(words, is_waived=yes)
    if me.organisation_seed is None:
        signed = _signed_offline(me, draft)
    else:
        signed, _ = sign_draft(draft, me.organisation_seed, me.card.member().organisation_key)
    print_status("Signed. Waiting for the others.")
    return signed.signatures[me.card.name]


def _signed_offline(me: JoiningMember, draft: GenesisDraft) -> GenesisDraft:
    file = Path(f"{me.card.name}.draft.json")
    write_private(file, draft.render(), replace=True)
    print_status(f"Take {file} to the machine with the organisation key, and type there:")
    print_status(f"  caretrace found sign {file} --key {me.organisation_key.name}")
    print_status(f"It must show the chain_id {draft.genesis.chain_id.hex()}.")

    def read(answer: str) -> GenesisDraft:
        try:
            signed = load_draft(Path(answer))
        except (GenesisError, OSError) as error:
            raise founding_stopped_error(str(error)) from None
        if signed.body != draft.body or me.card.name not in signed.signatures:
            raise founding_stopped_error(f"{answer} is not this draft with the signature of {me.card.name}")
        return signed

    return ask_until_valid("The signed file", "no --offline", read, str(file))


def _store(me: JoiningMember, founded: SignedGenesis) -> None:
    # The file has a valid signature of each founder, so this hospital has confirmed exactly this genesis.
    if load_file(founded.genesis).member(me.card.name) != me.card.member():
        detail = f"the genesis file is wrong about {me.card.name}'s keys"
        raise CareTraceError("founding.card_differs", detail, exit_code=Exit.UNVERIFIED)
    with run_as_home_owner(me.home.path):
        write_private(me.home.genesis_file, founded.genesis, replace=False)


def _hand_out(meeting: FoundingSession, founded: SignedGenesis, cards: Sequence[MemberCard]) -> None:
    """Send the genesis to all founders, also to those whose connection broke and who reconnect."""
    lacking = set(meeting.names.values())
    meeting.deadline = time.monotonic() + _FETCH_S
    meeting.broadcast(founded)
    try:
        while lacking:
            connection_id, message = meeting.receive()
            name = meeting.names.pop(connection_id, None)
            if name and isinstance(message, GenesisStored):
                lacking.discard(name)
            elif name in lacking:
                print_status(
                    f"The connection to {name} has ended. It gets the genesis if it types the same command again."
                )
            elif (
                isinstance(message, Hello)
                and message.card in cards
                and not _objection(meeting, connection_id, message.card, ())
            ):
                meeting.names[connection_id] = message.card.name
                meeting.send(connection_id, founded)
            elif message:
                meeting.refuse(connection_id, "the network is founded; join it with: caretrace join --wait")
    except CareTraceError, KeyboardInterrupt:
        print_status(
            f"Send genesis.json from this home to {', '.join(sorted(lacking))}, for: caretrace start --genesis FILE"
        )
