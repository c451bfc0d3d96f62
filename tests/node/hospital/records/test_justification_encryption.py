import msgpack
import msgspec
import pytest
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey
from hypothesis import given
from hypothesis import strategies as st
from nacl.public import PrivateKey

from caretrace.keys.encryption import WORDS_BYTES_MAX, SealError, Words, find_words, open_words, seal_words
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, SealedWords

PATIENT, MEMBER, OTHER = (bytes(PrivateKey(letter * 32)) for letter in (b"p", b"m", b"o"))
ABOUT = Words(b"c" * 32, b"a" * 32, b"b" * 32)


def public(secret: bytes) -> bytes:
    return bytes(PrivateKey(secret).public_key)


@given(st.text(st.characters(exclude_characters="\0", codec="utf-8"), max_size=WORDS_BYTES_MAX // 4))
def test_words_open_as_they_were_and_all_of_them_have_one_length(text: str) -> None:
    sealed = seal_words(public(PATIENT), text, ABOUT)

    assert len(sealed) == WORDS_SEALED_BYTES
    assert open_words([PATIENT], sealed, ABOUT) == text


def test_words_sealed_by_hand_as_the_specification_says_open() -> None:
    suite = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.CHACHA20_POLY1305)
    info = b"CARETRACE/words/1" + msgpack.packb([b"c" * 32, b"a" * 32, b"b" * 32])
    sealed = suite.encrypt(
        b"found unconscious".ljust(512, b"\0"), X25519PublicKey.from_public_bytes(public(PATIENT)), info
    )

    assert open_words([PATIENT], sealed, ABOUT) == "found unconscious"


@pytest.mark.parametrize("name", Words.__struct_fields__)
def test_words_about_one_patient_by_one_practitioner_fit_no_other_emergency(name: str) -> None:
    sealed = seal_words(public(PATIENT), "found unconscious", ABOUT)

    with pytest.raises(SealError):
        open_words([PATIENT], sealed, msgspec.structs.replace(ABOUT, **{name: bytes(32)}))


def test_a_member_opens_words_with_a_key_that_it_has_replaced_since() -> None:
    sealed = seal_words(public(MEMBER), "found unconscious", ABOUT)

    assert open_words([OTHER, MEMBER], sealed, ABOUT) == "found unconscious"
    with pytest.raises(SealError):
        open_words([OTHER, PATIENT], sealed, ABOUT)


def test_a_reader_finds_the_words_that_are_meant_for_them_among_all() -> None:
    sealed = [
        SealedWords(public(each), seal_words(public(each), "found unconscious", ABOUT)) for each in (PATIENT, MEMBER)
    ]
    # Attack: somebody puts a reader's name on what does not open, to keep the words from them unseen.
    forged = SealedWords(public(MEMBER), bytes(WORDS_SEALED_BYTES))

    assert find_words([MEMBER], [forged, *sealed], ABOUT) == "found unconscious"
    assert find_words([OTHER], sealed, ABOUT) is None
    assert find_words([MEMBER], [forged], ABOUT) is None


@pytest.mark.parametrize("text", ["x" * (WORDS_BYTES_MAX + 1), "é" * (WORDS_BYTES_MAX // 2 + 1), "cut\0short"])
def test_words_that_would_not_come_back_as_they_are_are_not_sealed(text: str) -> None:
    with pytest.raises(SealError):
        seal_words(public(PATIENT), text, ABOUT)


def test_what_was_sealed_in_the_place_of_words_and_is_no_text_is_refused() -> None:
    suite = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.CHACHA20_POLY1305)
    info = b"CARETRACE/words/1" + msgpack.packb([b"c" * 32, b"a" * 32, b"b" * 32])
    sealed = suite.encrypt(b"\xff" * 512, X25519PublicKey.from_public_bytes(public(PATIENT)), info)

    with pytest.raises(SealError):
        open_words([PATIENT], sealed, ABOUT)
