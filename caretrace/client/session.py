"""The session of one command or operation: its node, its wallet, and the network that both must belong to.

A wallet is *pinned* to a network: at its first use, it keeps that network's genesis file. Receipts are verified from
this file, through the *chain of epochs*, which says how the validators have changed. A node of another network is
refused, because it would truthfully answer that a consent does not exist.

The *asker* is the person in whose name a request is made. A node on the network needs their signature on each request.
A node on this machine needs none, but its access log should name them. So the session signs a header with the key that
the command is *acting* with, if that needs no passphrase prompt. A person's *sponsor* is the member that pays for their
transactions.

* The status is fetched once, and a key is decrypted once. So a session must not outlive its command.
* A restriction must be possible while the node is down. With ``signs_offline``, the node's status and the signer's
  sponsor then come from the wallet's cache.
* Once the node is marked as unreachable, ``require_node`` fails at once. So a command does not wait for one timeout
  after another.

Example: Pia revokes a consent while north is down. Its status cannot be fetched, so the session uses the one that her
wallet has kept. That names the network and the protocol version, and she can sign the revocation for her outbox.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import cached_property, lru_cache
from pathlib import Path

import msgspec

from caretrace.answers.members import Member
from caretrace.answers.people import Person
from caretrace.answers.status import LostPeriod, Status
from caretrace.client.asker import SocketAsker, signed_asker_header
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.feedback import Feedback
from caretrace.client.freshness import Freshness
from caretrace.client.http import Hex, Json, MemberFilterState, NodeClient, NodeUrl, RemoteNodeClient, from_hex
from caretrace.client.locator import NodeAndWalletLocator
from caretrace.client.outbox import OutboxEntry
from caretrace.client.wallet import Key, PassphraseSource, Wallet, replacement_key_path, require_person_key
from caretrace.keys.did import DidError, encode_did
from caretrace.keys.keyfile import KeyFileError, load_key_file
from caretrace.operations.ledger import EPOCHS_FILE, GENESIS_FILE
from caretrace.operations.members import MEMBER, MEMBERS
from caretrace.operations.node import STATUS
from caretrace.operations.people import PERSON
from caretrace.paths import exists
from caretrace.protocol.epochs import Epochs, load_epochs
from caretrace.protocol.genesis import Genesis, load_file
from caretrace.protocol.receipt import Proven, ReceiptError, verify_receipt


class ProtocolVersion(msgspec.Struct):
    """The protocol version of the network."""

    version: int = 0


class NodeStatus(msgspec.Struct, kw_only=True):
    """The part of a node's status that signing needs. The wallet keeps it for times when the node is away."""

    member: str
    chain_id: Hex
    engine: str
    epoch: int
    service_key: Hex
    protocol: ProtocolVersion = msgspec.field(default_factory=ProtocolVersion)
    zone: str = ""
    lost_periods: list[LostPeriod] = []
    had_quorum: bool = True
    block_s: int = 0
    release: str = ""


class _Sponsor(msgspec.Struct):
    """What the wallet keeps about a DID."""

    member: str


@lru_cache(maxsize=8)
def _verified_genesis(data: bytes) -> Genesis:
    """Verify a genesis file once in a process, because each operation of the library has a session of its own."""
    return load_file(data)


class Session:
    """The node, the wallet and the network of one command; each is loaded when it is first needed."""

    def __init__(
        self,
        locator: NodeAndWalletLocator,
        passphrases: PassphraseSource,
        feedback: Feedback,
        timeout_s: float,
        *,
        waits: bool,
    ) -> None:
        """Keep the user's choices; ``waits`` says whether a write waits for its commit."""
        self.locator = locator
        self.timeout_s = timeout_s
        self.waits = waits
        self.passphrases = passphrases
        self.feedback = feedback
        self.started_s = int(time.time())
        self.proved_block_s: int | None = None
        """The time of the newest block, once ``ledger_time`` has had it proved."""
        self.asker = ""
        """The key that signs requests over the network, unless the address names one."""
        self.signs_offline = False
        """Whether the wallet's cached responses are used when the node is not reachable."""
        self.has_signed = False
        """Whether a transaction of this command was sent, or waits in the outbox."""
        self.committed: list[OutboxEntry] = []
        """The transactions of this command that are committed."""
        self.patients_by_name: dict[str, str] = {}
        """The DIDs that this command has found by a whole name. The hospital logs each search."""
        self.view = MemberFilterState()
        """The limit of what a node on this machine shows to this command."""
        self.socket_asker = SocketAsker(locator)
        """Who asks a node on this machine, for its access log."""
        self.freshness = Freshness()
        """Whether the node has said that it may be behind."""
        self._unreachable: CareTraceError | None = None
        self._opened: dict[str, dict[str, bytes]] = {}
        # The keys that the given passphrase does not decrypt.
        self._locked: set[str] = set()
        self._sponsors: dict[str, str] = {}
        self._epochs: Epochs | None = None
        self.keep_receipt: Callable[[str, bytes], None] | None = None
        """Called with each receipt that was verified."""

    @cached_property
    def wallet(self) -> Wallet:
        """The wallet."""
        return Wallet(self.locator.wallet)

    @cached_property
    def node(self) -> NodeClient:
        """The node that this command uses."""
        node: NodeClient
        if self._address:
            node = RemoteNodeClient(self._address, self._asker, self._successor, self.timeout_s)
            node.other_hospitals = self.wallet.describe_other_hospitals
        else:
            node = self.locator.connect(self.timeout_s)
            node.view = self.view
            node.asker_headers = self._name_asker
        node.feedback = self.feedback
        node.freshness = self.freshness
        return node

    def _name_asker(self, target: str) -> dict[str, str]:
        headers = self.socket_asker.operator_header()
        if target.startswith(STATUS.path()):
            return headers  # A signature needs the status.
        name = self.socket_asker.acting_name or self.asker
        if self.socket_asker.acting is None and name:
            # The command says itself if it needs a key that the wallet lacks.
            with suppress(KeyFileError, CareTraceError, DidError, OSError):
                self._acting_with(self.wallet.key(name, self.status.member))
        key = self.socket_asker.key_for(target)
        if key and self.unlock_without_prompt(key):
            headers |= signed_asker_header(key, self.open(key)["signing"], self.status.chain_id, self.status.member)
        return headers

    @property
    def node_folder(self) -> Path:
        """The home of the node that this command uses.

        Raises:
            CareTraceError: it is on another machine.
        """
        return self.locator.node_home().home

    @cached_property
    def _address(self) -> NodeUrl | None:
        node = self.locator.choose_node()
        return node if isinstance(node, NodeUrl) else None

    def _asker(self) -> tuple[bytes, bytes]:
        """Return the key that signs requests over the network, and its seed."""
        key = self._asking
        return key.signing_key, self.open(key)["signing"]

    def _successor(self) -> tuple[bytes, bytes] | None:
        """Return the key that may have replaced it already, during ``caretrace key rotate``."""
        path = replacement_key_path(self._asking.file.path)
        if not exists(path):
            return None
        key = Key(f"{self._asking.name}, the next", load_key_file(path))
        return key.signing_key, self.open(key)["signing"]

    @cached_property
    def _asking(self) -> Key:
        assert self._address is not None, "only a distant node wants to know who asks"
        who = self._address.key_name or self.asker
        keys = [self.wallet.key(who)] if who else self.wallet.keys()
        if len(keys) != 1:
            scheme, _, place = self._address.url.partition("://")
            detail = f"{self.wallet.folder} has {len(keys)} keys; choose the one that signs requests"
            raise usage_error(detail, f"--node {scheme}://NAME@{place}").with_library_message(
                hint="Client(..., signer=NAME)"
            )
        require_person_key(keys[0])
        return keys[0]

    def key_of_did(self, did: str) -> Key | None:
        """Return the wallet's key of a DID. After a recovery, the wallet may still have the replaced one too."""
        keys = self.wallet.keys()
        own = [key for key in keys if encode_did(key.did) == did]
        if len(own) < 2:
            return next(iter(own), None)
        # The newest file is tried first, because the passphrase of the replaced key may be forgotten.
        own.sort(key=lambda key: key.file.path.stat().st_mtime_ns, reverse=True)
        for key in own[:-1]:
            if not self._is_replaced(key):
                return key
        return own[-1]

    def _is_replaced(self, key: Key) -> bool:
        """Tell whether the node knows a later key of the same person. A revocation is signed without a node too."""
        try:
            self.require_node()
            person = self._asking_with(key).node.get(PERSON.path(did=encode_did(key.did)), Person, keys="true")
        except CareTraceError as error:
            return error.code == "signature.unknown_key"
        return from_hex(person.signing_key) != key.signing_key

    def asking_as(self, did: str) -> Session:
        """Return a session that asks the same node as another DID, if the wallet has its key. The node sees both."""
        key = self.key_of_did(did)
        return self._asking_with(key) if key else copy(self)

    def _asking_with(self, key: Key) -> Session:
        other = copy(self)
        other.view = MemberFilterState(self.view.viewer and f"member {encode_did(key.did)}")
        other.socket_asker = copy(self.socket_asker)
        other.socket_asker.acting = key
        # Both are cached properties. The copy gets a client of its own, which signs with this key.
        vars(other).pop("node", None)
        vars(other)["_asking"] = key
        return other

    @cached_property
    def status(self) -> NodeStatus:
        """The node's member, network and protocol version."""
        return self._ask_or_recall(self._ask_status, NodeStatus, f"status of {self.node.name}")

    def _ask_status(self) -> NodeStatus:
        found = self.node.get(STATUS.path(), Status)
        return NodeStatus(
            member=found.member,
            chain_id=from_hex(found.chain_id).hex(),
            engine=found.engine,
            epoch=found.epoch,
            service_key=from_hex(found.service_key).hex(),
            protocol=ProtocolVersion(found.protocol_version),
            zone=found.zone or "",
            release=found.release or "",
            lost_periods=found.lost_periods or [],
            had_quorum=not found.no_quorum,
            block_s=found.time_ms // 1000,
        )

    def _ask_sponsor(self, did: str) -> _Sponsor:
        return _Sponsor(self.node.get(PERSON.path(did=did), Person, keys="true").member)

    def _ask_or_recall[T](self, ask: Callable[[], T], form: type[T], subject: str) -> T:
        try:
            self.require_node()
            return ask()
        except CareTraceError as error:
            if self.signs_offline and self.mark_if_unreachable(error):
                with suppress(msgspec.DecodeError, UnicodeDecodeError):
                    return msgspec.json.decode(self.wallet.cached_response(subject), type=form)
            raise

    def cache_for_offline_signing(self, signer: str, payer: str) -> None:
        """Let the wallet remember what it needs to sign for a person while this node is not reachable."""
        self.wallet.cache_response(f"status of {self.node.name}", msgspec.json.encode(self.status))
        self.wallet.cache_response(signer, msgspec.json.encode(_Sponsor(payer)))

    def mark_if_unreachable(self, error: CareTraceError) -> bool:
        """Return whether an error says that the node is not reachable. Then the command does not wait for it again."""
        if error.exit_code is Exit.UNREACHABLE:
            self._unreachable = error
        return error.exit_code is Exit.UNREACHABLE

    def require_node(self) -> None:
        """Fail at once if the node was not reachable earlier in this command.

        Raises:
            CareTraceError: the same error as then.
        """
        if error := self._unreachable:
            raise CareTraceError(error.code, error.message, exit_code=error.exit_code, hint=error.hint)

    @property
    def caller(self) -> str | None:
        """The DID that signs requests over the network; None at a node on this machine."""
        return encode_did(self._asking.did) if self._address else None

    @cached_property
    def genesis(self) -> Genesis:
        """The wallet's network, pinned at its first use; the node must belong to it.

        Raises:
            CareTraceError: the node belongs to another network.
            GenesisError: the node's genesis file has invalid signatures.
        """
        pin = self.wallet.pin()
        if pin is None:
            data = self.node.get_bytes(GENESIS_FILE.path())
            home = self._address.url if self._address else str(self.node_folder.absolute())
            pin = self.wallet.keep_pin(_verified_genesis(data).chain_id, data, home)
        genesis = _verified_genesis(pin.genesis.encode())
        if self.status.chain_id != genesis.chain_id.hex():
            raise CareTraceError(
                "network.other",
                f"{self.node.name} belongs to network {self.status.chain_id[:16]}.., "
                f"but this wallet to {genesis.body.name} ({genesis.chain_id.hex()[:16]}..)",
                exit_code=Exit.UNVERIFIED,
                hint="use another wallet for each network: --wallet DIR",
            ).with_library_message(hint="use another wallet for each network")
        return genesis

    @property
    def epochs(self) -> Epochs:
        """The chain of epochs, verified from the wallet's genesis on.

        Raises:
            EpochError: the node's chain does not follow from it.
        """
        self._epochs = load_epochs(self.node.get_bytes(EPOCHS_FILE.path()), self.genesis)
        return self._epochs

    def verify(self, receipt: bytes) -> Proven:
        """Verify a receipt. The chain of epochs is fetched again only if the known one is not enough.

        Raises:
            ReceiptError: the receipt is invalid.
        """
        if self._epochs is not None:
            with suppress(ReceiptError):
                return verify_receipt(receipt, self.genesis, self._epochs)
        return verify_receipt(receipt, self.genesis, self.epochs)

    def require_same_network(self) -> None:
        """Refuse a node of another network than the wallet's, before anything is sent to it.

        Raises:
            CareTraceError: as for ``genesis``.
        """
        _ = self.genesis

    def refuse_other_network(self) -> None:
        """Refuse a node of another network, if the wallet already belongs to one.

        Attack, or mistake: a node of another network truthfully answers that something does not exist.

        Raises:
            CareTraceError: as for ``genesis``.
        """
        if self.wallet.pin() is not None:
            self.require_same_network()

    def key(self, who: str) -> Key:
        """Find a person's keys in the wallet by name or DID; those for the node's member come first.

        Raises:
            KeyFileError: there are none, or they cannot be used.
        """
        key = self.wallet.key(who, self.status.member)
        if who == encode_did(key.did):
            key = self.key_of_did(who) or key
        return self._acting_with(key)

    def _acting_with(self, key: Key) -> Key:
        require_person_key(key)
        self.socket_asker.acting = key
        return key

    def only_key(self, who: str | None) -> Key:
        """Find the keys that ``--as`` names, or the wallet's only ones.

        Raises:
            CareTraceError: there are several, or none.
        """
        if who:
            return self.key(who)
        keys = self.wallet.keys()
        if len(keys) != 1:
            error = usage_error(f"{self.wallet.folder} has {len(keys)} keys; choose one", "--as NAME")
            raise error.with_library_message(hint="Client(..., signer=NAME), or client.signed_by(NAME)")
        return self._acting_with(keys[0])

    def open(self, key: Key) -> dict[str, bytes]:
        """Return the secrets of keys; asks for the passphrase at most once in a command.

        Raises:
            KeyFileError: the passphrase is wrong, or the file is damaged.
        """
        if key.name not in self._opened:
            self._opened[key.name] = self.passphrases.open(key.file, key.name)
        return self._opened[key.name]

    def unlock_without_prompt(self, key: Key) -> bool:
        """Decrypt keys if that needs no passphrase prompt; return whether they are decrypted."""
        may_open = (not key.file.is_sealed or self.passphrases.is_given) and key.name not in self._locked
        if key.name not in self._opened and may_open:
            try:
                self.open(key)
            except KeyFileError:
                # The passphrase may be meant for another key of the wallet. Each try takes time.
                self._locked.add(key.name)
        return key.name in self._opened

    def present_name(self, member: str) -> str:
        """Return the member that does this member's work now: itself, or its last successor."""
        # Members have successors from protocol version 3 on.
        while member != self.status.member and self.status.protocol.version >= 3:
            successor = self.node.get(MEMBER.path(name=member), Member).successor
            if successor is None:
                break
            member = successor
        return member

    def member_of(self, did: str) -> str:
        """Return the member that sponsors or enrolled a person, which pays for their transactions.

        Raises:
            CareTraceError: the ledger does not know them.
        """
        # Cached, because an import asks for each entry.
        if did not in self._sponsors:
            self._sponsors[did] = self._ask_or_recall(lambda: self._ask_sponsor(did), _Sponsor, did).member
        return self._sponsors[did]

    def set_member_of(self, did: str, member: str) -> None:
        """Record that a person has moved to another member, which pays for their transactions from now on."""
        self._sponsors[did] = member

    def members(self) -> list[Json]:
        """Return the node's data about the current members, by name.

        Raises:
            CareTraceError: the node is not reachable, or its answer is invalid.
        """
        return list(self.node.entries(MEMBERS.path(), "members", "after"))
