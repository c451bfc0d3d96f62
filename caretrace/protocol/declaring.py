"""How each subject declares its part of the ledger: methods, events, and tables of the state.

A method is declared by ``@method`` on its payload, an event by its class attributes, and a table by ``Table``.
"""

from collections.abc import Callable, Mapping
from types import UnionType
from typing import Any, ClassVar, Protocol, overload

import msgspec

from caretrace.merkle.list_tree import IS_COMPILED
from caretrace.protocol.codec import Form, Value, encode

if IS_COMPILED:
    from caretrace.merkle import compiled

# --- Methods and events -----------------------------------------------------------------------------------------------

ARGUMENTS_BYTES_MAX = 12 * 1024


class Method(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The properties of a contract method. Its rule is in ``node/ledger/contracts``.

    Attributes:
        name: how transactions name it, such as ``consent.revoke``.
        arguments: the struct of its arguments; ``form`` decodes it.
        signers: who signs, in order, as prose; for the specification.
        action: what the trail calls it.
        urgent: such transactions come first in a block, so that a primary cannot put its own before them.
        by_member: the trail names the paying member as the actor, not the first signer.
        sponsored: a member's node adds its service key as the last signer when its operator asks for it.
        paid_by_other: another member's node may pay and sign last, so that nothing names the holder.
        since: the protocol version from which on the method exists.
    """

    name: str
    arguments: type[Value]
    form: Form[Any]
    signers: str
    action: str
    urgent: bool
    by_member: bool
    sponsored: bool
    paid_by_other: bool
    since: int


DECLARED: dict[type[Value], Method] = {}
"""The methods by their arguments, as far as their modules are imported; ``transaction`` imports them all."""


def method[Arguments: Value](
    name: str,
    *,
    signers: str,
    action: str,
    urgent: bool = False,
    by_member: bool = False,
    sponsored: bool = False,
    paid_by_other: bool = False,
    since: int = 0,
) -> Callable[[type[Arguments]], type[Arguments]]:
    """Declare a method by the struct of its arguments; the parameters are the attributes of ``Method``."""

    def declare(arguments: type[Arguments]) -> type[Arguments]:
        form: Form[Any] = Form(arguments, ARGUMENTS_BYTES_MAX)
        DECLARED[arguments] = Method(
            name=name,
            arguments=arguments,
            form=form,
            signers=signers,
            action=action,
            urgent=urgent,
            by_member=by_member,
            sponsored=sponsored,
            paid_by_other=paid_by_other,
            since=since,
        )
        return arguments

    return declare


class EventBase(Value, frozen=True):
    """One thing that happened, as an outcome states it.

    Attributes:
        subjects: the fields, or properties, that hold identifiers. The event is in the trail of each.
        action: what the trail calls the event. Without it the trail shows the method instead.
        actors: the fields that say who acted. The first that is not None counts; the next, if it is a person, is whom
            it was done for.
    """

    subjects: ClassVar[tuple[str, ...]]
    action: ClassVar[str] = ""
    actors: ClassVar[tuple[str, ...]] = ()


# --- Tables of the state ----------------------------------------------------------------------------------------------
# ``MEMBERS = Table(Key("member").by_name("name"), MemberEntry, "A member")`` declares the entries ``member/<name>``.
# ``MEMBERS.get(state, name)`` then reads one, and ``MEMBERS.put(entry, name)`` returns the write that stores it.

Writes = dict[bytes, bytes | None]
"""New values by key. None removes an entry."""

# The cache of each table: how many decoded values it keeps, and how long the encoding of one may be.
KEPT_MAX = 4096
KEPT_BYTES_MAX = 384

PARTS_MAX = 8


class StateReader(Protocol):
    """Read access to the state, for the rules."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value under an exact key, or None if there is none."""
        ...


class Layer(dict[bytes, bytes | None]):
    """Entries on top of others. ``layer[key]`` asks ``below`` if the layer lacks the key; None means no entry.

    A block reads about twenty entries for each transaction, so a read through layers must not call a Python function.
    """

    __slots__ = ("__missing__",)

    def __init__(self, below: Callable[[bytes], bytes | None]) -> None:
        super().__init__()
        self.__missing__ = below


class Key[*Parts]:
    """The form of a table's keys: a word, a slash, and parts of fixed width. The last part may be a name instead.

    So different entries never have the same key.

    Attributes:
        text: the keys as the specification writes them, such as ``uses/<consent 32><practitioner 32>``.
        word: what all of them begin with, such as ``uses/``.
    """

    __slots__ = ("text", "word")

    def __init__(self: Key[()], word: str) -> None:
        """Create a key without parts. ``by_id``, ``by_number`` and ``by_name`` return a key with one more part."""
        self.text = f"{word}/"
        self.word = self.text.encode()

    def by_id(self, part: str) -> Key[*Parts, bytes]:
        """Add 32 bytes: an id, a public key or a digest."""
        return self._by(f"<{part} 32>")

    def by_number(self, part: str) -> Key[*Parts, int]:
        """Add a number, as 8 bytes, big-endian."""
        return self._by(f"<{part} 8>")

    def by_name(self, part: str) -> Key[*Parts, str]:
        """Add a name. Names differ in length, so nothing may follow."""
        return self._by(f"<{part}>")

    def _by(self, part: str) -> Key[*tuple[Any, ...]]:
        longer: Key[*tuple[Any, ...]] = Key("")
        longer.text = self.text + part
        longer.word = self.word
        assert longer.text.count("<") <= PARTS_MAX, "the compiled code builds no longer key"
        return longer

    def __call__(self, *parts: *Parts) -> bytes:
        """Return the key of one entry."""
        return make_key(self.word, parts)


def _make_key(word: bytes, parts: tuple[Any, ...], /) -> bytes:
    return b"".join([word, *map(_raw, parts)])


def _raw(part: Any) -> bytes:
    if isinstance(part, int):
        return part.to_bytes(8, "big")
    raw: bytes = part.encode() if isinstance(part, str) else part
    return raw


class _Decoded[V](dict[bytes, V]):
    """Decodes the values of one table. It caches short values, because a block reads each of them several times."""

    def __init__(self, form: Any) -> None:
        super().__init__()
        self._decode: Callable[[bytes], V] = msgspec.msgpack.Decoder(form).decode

    def __missing__(self, value: bytes) -> V:
        decoded = self._decode(value)
        # Attack: long values that differ with each transaction, and take twenty times their length once they are
        # decoded.
        if len(value) <= KEPT_BYTES_MAX:
            if len(self) >= KEPT_MAX:
                self.clear()
            self[value] = decoded
        return decoded


def _getter(word: bytes, decoded: Mapping[bytes, Any], default: Any, /) -> Any:
    """Return the function that reads the entries of a table."""

    def get(state: StateReader, *parts: Any) -> Any:
        value = state.get(_make_key(word, parts))
        return default if value is None else decoded[value]

    return get


# A transaction reads about twenty entries.
make_key, getter = (compiled.make_key, compiled.getter) if IS_COMPILED else (_make_key, _getter)  # type: ignore[possibly-undefined]


class Table[V, Default, *Parts]:
    """Entries of one form. If there is no entry, ``get`` returns the declared default, or else None.

    This program wrote all values, and the state verifies them. So a value that cannot be decoded is a bug or damage.

    Attributes:
        key: returns the key of an entry: ``MEMBERS.key(name)``.
        get: reads an entry: ``MEMBERS.get(state, name)``.
        form: the type of the values.
        about: what an entry says, in one line.
    """

    __slots__ = ("_decoded", "_default", "about", "form", "get", "key")

    @overload
    def __init__(self: Table[V, None, *Parts], key: Key[*Parts], form: type[V] | UnionType, about: str) -> None: ...
    @overload
    def __init__(
        self: Table[V, V, *Parts], key: Key[*Parts], form: type[V] | UnionType, about: str, *, default: V
    ) -> None: ...
    def __init__(self, key: Key[*Parts], form: Any, about: str, *, default: Any = None) -> None:
        self.key = key
        self.form = form
        self.about = about
        self._default: Default = default
        self._decoded: _Decoded[V] = _Decoded(form)
        self.get: Callable[[StateReader, *Parts], V | Default] = getter(key.word, self._decoded, default)

    def get_at(self, state: StateReader, key: bytes) -> V | Default:
        """Read the entry under a key that ``key`` has returned."""
        value = state.get(key)
        return self._default if value is None else self._decoded[value]

    def decode(self, value: bytes) -> V:
        """Decode a value.

        Raises:
            msgspec.DecodeError, UnicodeDecodeError: the value does not have the form of this table.
        """
        return self._decoded[value]

    def put(self, entry: V | None, *parts: *Parts) -> Writes:
        """Return the write that stores an entry, or removes it if it is None."""
        return {make_key(self.key.word, parts): None if entry is None else encode(entry)}
