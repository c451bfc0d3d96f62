"""A short authentication string: six words that people compare by telephone to confirm what both sides received.

Each side first commits to a nonce, and reveals it only when everything else is fixed. So nobody can search for two
contents with the same words, and 48 bits are enough.
"""

from collections.abc import Mapping
from hashlib import sha256

import msgspec

from caretrace.client.errors import CareTraceError, Exit
from caretrace.protocol.genesis import KEY_KINDS, Member
from caretrace.protocol.members import Admit

NONCE_BYTES = 32
_SPOKEN = 6
# One word for each value of a byte. All sides must have the same list, in the same order.
WORDS = """
acorn airport almond anchor apple apron arrow artist atlas autumn avocado badger bakery balcony balloon bamboo banana
barrel basket beaver bicycle biscuit blanket bottle bracelet breakfast bridge broccoli bubble bucket buffalo cabbage
cactus camel camera candle canyon captain carpet carrot castle cathedral cello cherry chicken chimney chocolate cinema
circus clover coconut coffee comet compass concert cowboy crocodile crystal cucumber curtain daisy december desert
diamond dinosaur dolphin domino donkey dragon drummer eagle elephant emerald engine envelope evening factory falcon
family farmer feather festival flamingo flower football forest fountain friday galaxy garden garlic gentleman giraffe
glacier gorilla grandmother guitar hammer harvest hazelnut hedgehog helicopter helmet highway holiday honey horizon
hotel iceberg igloo island jacket jaguar january jasmine journey jungle jupiter kangaroo kettle keyboard kingdom
kitchen kiwi koala ladder lagoon lantern lavender lemon leopard library lighthouse lion lizard lobster magnet mango
marble meadow mermaid midnight mirror monkey mosquito mountain museum mushroom mustard napkin necklace needle
newspaper noodle notebook oasis ocean october olive omelette onion opera orange orchid ostrich oyster painter pancake
panda paper parachute parrot peanut pelican pencil penguin pepper piano picnic pigeon pillow pilot pineapple pirate
pizza planet potato pretzel princess pumpkin puzzle pyramid rabbit radio rainbow raspberry river robot rocket ruby
saddle sailor salad sandwich saturday saxophone scissors shadow shoulder silver skeleton snowman sofa spider spinach
squirrel stadium statue submarine sugar summer sunset sweater table taxi teacher telescope tennis thunder tiger tomato
tornado tractor triangle trumpet tulip tunnel turtle umbrella unicorn valley vanilla velvet village violin volcano
waffle walnut waterfall whistle window wizard yellow yogurt zebra zipper
""".split()  # noqa: SIM905 - one word a line would fill five screens


def commit_to_nonce(nonce: bytes) -> bytes:
    """Return the hash commitment to a nonce."""
    return sha256(b"CARETRACE/promise/1" + nonce).digest()


def authentication_words(content: bytes, commitments: Mapping[str, bytes], nonces: Mapping[str, bytes]) -> str:
    """Return the authentication words for a content, and for the nonces that all sides have revealed.

    Raises:
        CareTraceError: a nonce is missing, or does not match its commitment.
    """
    if {name: commit_to_nonce(nonce) for name, nonce in nonces.items()} != commitments:
        detail = "a participant's nonce does not match its commitment; nothing was signed"
        raise CareTraceError("founding.cheated", detail, exit_code=Exit.UNVERIFIED)
    digest = sha256(b"CARETRACE/words/1" + msgspec.msgpack.encode([content, sorted(nonces.items())])).digest()
    return " ".join(WORDS[byte] for byte in digest[:_SPOKEN])


def card_fingerprint_words(card: Member | Admit) -> str:
    """Return the words for a card's name and keys. A forger has time to search for them, so there are twice as many."""
    keys = b"".join(getattr(card, f"{kind}_key") for kind in KEY_KINDS)
    digest = sha256(b"CARETRACE/card/1" + keys + card.name.encode()).digest()
    return " ".join(WORDS[byte] for byte in digest[: 2 * _SPOKEN])
