"""The compiled part gives the same results as the Python that defines them, and checks what it is given."""

import importlib.util
import subprocess
import sys
import sysconfig
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from random import Random
from statistics import mode

import pytest

from caretrace.merkle import list_tree
from caretrace.merkle.state_tree import NODE_BYTES, PreparedTree, StateTree, entry_leaves
from caretrace.protocol.declaring import _getter, _make_key
from storage.database import add_entries_to_batch
from tests.support.required_programs import MISSING, require_program, skip_unless_ci
from tests.support.source_tree import ROOT

if list_tree.IS_COMPILED:
    from caretrace.merkle import compiled


@pytest.fixture(autouse=True)
def _build_tools() -> None:
    if not list_tree.IS_COMPILED:
        require_program(sysconfig.get_config_var("CC").split()[0])
        if not Path(sysconfig.get_path("include"), "Python.h").exists():
            skip_unless_ci(f"{MISSING}: Python's C headers")


def in_python(function, *arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(list_tree, "IS_COMPILED", False)
        patch.setattr(list_tree, "digest", lambda data: sha256(data).digest())
        patch.setattr("caretrace.merkle.state_tree.digest", list_tree.digest)
        return function(*arguments)


def close_keys(random: Random) -> list[bytes]:
    """Key hashes that share between none and all but one of their digits."""
    base = random.getrandbits(256)
    shared = [0, 1, 2, 4, 5, 6, 15, 16, 62, 63]
    return [(base ^ random.getrandbits(256 - 4 * random.choice(shared))).to_bytes(32, "big") for _ in range(150)]


def random_writes(random: Random, keys: list[bytes]) -> dict[bytes, bytes | None]:
    deleted_share = random.choice([0, 0, 0.1, 0.5, 0.95])
    some = random.sample(keys, random.choice([0, 1, 5, 40, 150]))
    return {key: None if random.random() < deleted_share else random.randbytes(32) for key in some}


class Stored:
    """A tree with all its subtrees in a dictionary."""

    def __init__(self, depth: int, splits: bool) -> None:
        self.contents: dict[int, bytes] = {}
        self.tree = StateTree(depth, self.load, splits=splits)

    def load(self, path: int, expected: bytes) -> bytes:
        return b"" if expected == list_tree.EMPTY_ROOT else self.contents.get(path, b"")

    def apply(self, prepared: PreparedTree) -> None:
        self.tree.apply(prepared)
        self.contents |= {path: content for path, (_, content) in prepared.subtrees.items()}


class Batch(list):
    def put(self, key: bytes, value: bytes) -> None:
        self.append((key, value))

    def delete(self, key: bytes) -> None:
        self.append((key, None))


def test_the_compiled_part_is_in_use() -> None:
    assert list_tree.IS_COMPILED, "run scripts/setup, which builds it"


def test_a_build_from_another_source_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compiled, "SOURCE", "another source")
    module = importlib.util.module_from_spec(list_tree.__spec__)

    list_tree.__spec__.loader.exec_module(module)

    assert not module.IS_COMPILED
    assert module.digest is not compiled.digest


def test_the_expected_source_is_the_present_one() -> None:
    (source,) = ROOT.glob("caretrace/**/compiled.c")

    assert sha256(source.read_bytes()).hexdigest()[:16] == list_tree.COMPILED_SOURCE


def test_objects_survive_in_huge_pages_and_their_memory_is_returned() -> None:
    program = """
import os
from caretrace.merkle import compiled
own_mib = lambda: int(open("/proc/self/status").read().split("RssAnon:")[1].split()[0]) >> 10
earlier = [str(number) for number in range(100_000)]
compiled.use_huge_pages(), compiled.use_huge_pages()
before = own_mib()
for _ in range(3):
    later = [str(number) for number in range(1_500_000)]
    assert later[:100_000] == earlier and own_mib() > before + 80
    del later
del earlier
assert " hg" in open("/proc/self/smaps").read() or not os.path.exists("/sys/kernel/mm/transparent_hugepage")
assert own_mib() < before + 40
"""

    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == 0


def test_hashes_and_roots_of_lists_are_the_same() -> None:
    data = Random(0).randbytes(600)
    leaves = [sha256(data[:size]).digest() for size in range(600)]

    assert [compiled.digest(data[:size]) for size in range(600)] == leaves
    for some in (*(leaves[:count] for count in (*range(35), 511, 512, 513)), [bytes(31), bytes(33), b"short"]):
        assert list_tree.root(some) == in_python(list_tree.root, some)


@pytest.mark.seeds(24)
def test_each_block_changes_the_same_buckets_nodes_and_levels(seed: int) -> None:
    random = Random(seed)
    stored, reference = (Stored(depth=1 + seed % 3, splits=seed % 4 > 0) for _ in range(2))
    keys = close_keys(random)
    for _ in range(12):
        writes = random_writes(random, keys)

        prepared = stored.tree.prepare(writes)

        assert prepared == in_python(reference.tree.prepare, writes)
        stored.apply(prepared)
        in_python(reference.apply, prepared)
        assert stored.tree.hashes() == reference.tree.hashes()


@pytest.mark.seeds(6)
def test_damaged_subtrees_are_refused_or_give_another_root(seed: int) -> None:
    random = Random(seed)
    stored = Stored(depth=1, splits=seed > 0)
    keys = close_keys(random)
    stored.apply(stored.tree.prepare({key: random.randbytes(32) for key in keys}))
    writes = dict.fromkeys(keys[:5]) | dict.fromkeys(keys[5:20], bytes(32))
    right = stored.tree.prepare(writes)
    intact = stored.contents
    path = 16 + mode(key[0] >> 4 for key in keys)
    for size in (0, 1, 31, 32, 63, 64, 65, 512, NODE_BYTES, 1024, 1025, 1088):
        stored.contents = intact | {path: random.randbytes(size)}

        with suppress(ValueError):
            assert stored.tree.prepare(writes).root != right.root


@pytest.mark.parametrize(
    ("leaves", "content", "depth"),
    [
        ({bytes(31): bytes(32)}, b"", 1),
        ({bytes(32): bytes(33)}, b"", 1),
        ({"k" * 32: None}, b"", 1),
        ({bytes(32): None}, bytes(65), 1),
        ({bytes(32): None}, None, 1),
        ({bytes(32): None}, bytes(NODE_BYTES), 1),  # Each child is a node again, without end.
        ({bytes(32): None}, b"", 7),
        ({bytes(32): None}, b"", 2),
    ],
)
def test_a_wrong_length_or_type_is_refused(leaves: dict, content: bytes | None, depth: int) -> None:
    with pytest.raises(ValueError, match=r"hashes|neither|deeper|depth"):
        compiled.changed_subtrees(leaves, depth, bytearray(512), lambda *_: content, True, None, None, {})


@pytest.mark.parametrize("function", ["changed_parents", "set_hashes"])
@pytest.mark.parametrize("indexes", [[-1], [16], [1 << 70], ["0"], [3, 2]])
def test_an_index_outside_its_level_or_out_of_order_is_refused(function: str, indexes: list) -> None:
    for hashes in (dict.fromkeys(indexes, bytes(32)), {0: b"short"}):
        with pytest.raises(ValueError, match="does not fit"):
            getattr(compiled, function)(bytearray(1000), hashes)


def test_the_leaves_of_writes_are_the_same_and_keep_their_order() -> None:
    random = Random(0)
    writes = {random.randbytes(size): random.choice([None, b"", random.randbytes(9 * size)]) for size in range(200)}

    assert list(entry_leaves(writes).items()) == list(in_python(entry_leaves, writes).items())
    for wrong in ({"key": b""}, {b"key": "value"}):
        with pytest.raises(ValueError, match="must be bytes"):
            entry_leaves(wrong)


@pytest.mark.parametrize("parts", [(), (bytes(32),), (b"a", "nörth"), (0, 2**64 - 1, True), ("", bytearray(2))])
def test_keys_and_entries_of_tables_are_the_same(parts: tuple) -> None:
    key = _make_key(b"word/", parts)

    assert compiled.make_key(b"word/", parts) == key
    for make_getter in (compiled.getter, _getter):
        get = make_getter(b"word/", {b"value": "decoded"}, "default")
        assert (get({key: b"value"}, *parts), get({}, *parts)) == ("decoded", "default")


@pytest.mark.parametrize(
    ("part", "error"),
    [(None, TypeError), (-1, OverflowError), (2**64, OverflowError), ("\ud800", UnicodeEncodeError), (b"", KeyError)],
)
def test_a_wrong_part_or_value_raises_the_same_error(part: object, error: type[Exception]) -> None:
    for make_getter in (compiled.getter, _getter):
        with pytest.raises(error):
            make_getter(b"word/", {}, None)({b"word/": b"cannot be decoded"}, part)


def test_an_error_of_the_database_reaches_the_caller() -> None:
    def fail(*_: object) -> bytes:
        raise OSError("the disk")

    for tree in (
        StateTree(1, fail),
        StateTree(1, lambda path, _: fail() if path > 16 else bytes(NODE_BYTES), splits=True),
    ):
        with pytest.raises(OSError, match="the disk"):
            tree.prepare({bytes(32): bytes(32)})


def test_a_batch_gets_the_same_entries_as_in_python_and_roughly_sorted(seed: int) -> None:
    random = Random(seed)
    keys = [random.randbytes(random.choice([0, 1, 2, 32, 32])) for _ in range(150)]
    groups = [random_writes(random, keys) for _ in range(random.choice([0, 1, 30]))]
    endings = [random.randbytes(random.choice([0, 12])) for _ in groups]
    staged = Batch()
    expected = Batch()

    add_entries_to_batch(staged, b"a", groups, endings)
    in_python(add_entries_to_batch, expected, b"a", groups, endings)

    assert sorted(staged, key=repr) == sorted(expected, key=repr)
    assert dict(staged) == dict(expected)
    first_bytes = [key[1] for key, _ in staged if len(key) > 32]
    assert first_bytes == sorted(first_bytes)


@pytest.mark.parametrize(
    ("groups", "endings"), [([{}], []), ([], [b""]), ([[]], [b""]), ([{"text": b""}], [b""]), ([{b"k": b""}], [None])]
)
def test_entries_that_do_not_fit_their_endings_are_refused_before_any_is_staged(groups: list, endings: list) -> None:
    batch = Batch()

    with pytest.raises(ValueError, match="an ending for each"):
        add_entries_to_batch(batch, b"a", groups, endings)

    assert batch == []


def test_staging_ends_at_the_first_error_and_keeps_no_value() -> None:
    value = bytes(100)
    tried = []

    def refuse(key: bytes, _value: bytes) -> None:
        tried.append(key)
        raise KeyError(key)

    group = {b"1": value, b"2": value}
    references = sys.getrefcount(value)

    with suppress(KeyError):
        compiled.stage_all(refuse, refuse, b"a", (group,), (b"",))

    assert (tried, sys.getrefcount(value)) == ([b"a1"], references)
