"""Keys in SoftHSM 2, named by ``pkcs11:`` URIs."""

import json
import os
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from caretrace.keys import hardware_token
from caretrace.keys.hardware_token import TokenError, TokenUri, ensure_token_key, load_token_key
from caretrace.keys.keyfile import create_key_file, load_key_file, new_node_keys, seal_anew
from caretrace.protocol.signatures import sign, verify_signature
from tests.support.softhsm import PIN, hsm  # noqa: F401


def refusal(uri: str) -> TokenError:
    with pytest.raises(TokenError) as caught:
        load_token_key(TokenUri.parse(uri))
    return caught.value


def made(uri: str):
    assert ensure_token_key(TokenUri.parse(uri))
    return load_token_key(TokenUri.parse(uri))


@pytest.mark.parametrize(
    ("uri", "attributes"),
    [
        ("pkcs11:", {}),
        ("PKCS11:token=My%20token;id=%01%FF", {"token": b"My token", "id": b"\x01\xff"}),
        (
            "pkcs11:object=a%3Bb;type=private?module-path=/p11.so",
            {"object": b"a;b", "type": b"private", "module-path": b"/p11.so"},
        ),
        ("pkcs11:token=Zürich?pin-source=/a%26b", {"token": "Zürich".encode(), "pin-source": b"/a&b"}),
    ],
)
def test_a_uri_is_decoded_and_written_without_loss(uri, attributes):
    assert TokenUri.parse(uri).attributes == attributes
    assert TokenUri.parse(TokenUri.parse(uri).format()).attributes == attributes


@pytest.mark.parametrize("source", ["/etc/pin", "file:/etc/pin", "file:///etc/pin"])
def test_the_pin_source_is_a_path_or_a_file_uri(source):
    assert TokenUri.parse(f"pkcs11:?pin-source={source}").pin_file == Path("/etc/pin")


@pytest.mark.parametrize(
    "uri",
    [
        "north.key",
        "pkcs11:token",
        "pkcs11:token=a;token=b",
        "pkcs11:tokn=a",
        "pkcs11:module-path=/a.so",
        "pkcs11:?module-path=a.so",
        "pkcs11:?module-name=softhsm2",
        "pkcs11:?pin-source=pin",
        "pkcs11:?pin-value=4711",
        "pkcs11:?module-path=/a.so;pin-value=4711",
    ],
)
def test_a_uri_that_would_be_misread_or_show_a_pin_is_refused(uri):
    with pytest.raises(TokenError) as caught:
        TokenUri.parse(uri)

    assert caught.value.code == "token.bad_uri"
    assert "4711" not in str(caught.value)


def test_without_the_optional_package_the_error_names_it(monkeypatch):
    monkeypatch.setitem(sys.modules, "pkcs11", None)
    hardware_token._pkcs11.cache_clear()

    assert "python-pkcs11" in str(refusal("pkcs11:object=a"))


def test_a_token_generates_a_key_once_signs_as_libsodium_expects_and_never_gives_it_out(hsm):
    key = made(hsm.uri("ann"))

    verify_signature(key.public, b"minutes", sign(key, b"minutes"))
    assert not ensure_token_key(key.uri)
    assert load_key_file(Path(hsm.uri("ann"))).public == {"organisation": key.public}
    read = "key = login().get_key(pkcs11.ObjectClass.PRIVATE_KEY); print(key[pkcs11.Attribute.NEVER_EXTRACTABLE])"
    assert hsm.run(read) == "True"


def test_the_uri_that_a_makers_tool_prints_finds_the_key(hsm):
    key = made(hsm.uri("ann"))
    serial = hsm.run("print(token.serial.decode())")
    long = hsm.uri("ann;type=private", f"north;model=SoftHSM%20v2;manufacturer=SoftHSM%20project;serial={serial}")

    assert load_token_key(TokenUri.parse(long)).public == key.public


def test_what_a_uri_does_not_find_is_named(hsm):
    hsm.add_token("south")

    assert str(refusal(hsm.uri("ann"))) == "the token north has no Ed25519 key pair ann"
    assert str(refusal(hsm.uri("ann", "east"))) == "the token east is not present"
    assert "2 tokens fit" in str(refusal(hsm.uri("ann").replace("token=north;", "")))
    assert "names no key" in str(refusal(hsm.uri()))
    assert "cannot be read" in str(refusal(hsm.uri("ann").replace(".so", ".gone")))


def test_a_wrong_pin_is_named_by_its_file_and_an_empty_one_is_not_tried(hsm):
    hsm.pin_file.write_text("\n")
    assert refusal(hsm.uri("ann")).code == "token.no_pin"
    assert not hsm.has_seen_wrong_pin()

    hsm.pin_file.write_text("blue-heron")
    error = refusal(hsm.uri("ann"))

    assert error.code == "token.wrong_pin"
    assert str(hsm.pin_file) in str(error)
    assert "heron" not in str(error)
    assert hsm.has_seen_wrong_pin()


def test_a_pin_file_from_windows_works(hsm):
    hsm.pin_file.write_text(f"{PIN}\r\n", "utf-8-sig")

    made(hsm.uri("ann")).check()


def test_the_last_attempt_before_a_token_locks_is_never_used(hsm, monkeypatch):
    # SoftHSM counts no attempts. This token has no ``open``, so an attempt would be an AttributeError.
    pkcs11 = hardware_token._pkcs11()
    names = {"label": "north", "manufacturer_id": "", "model": "", "serial": b"", "slot": SimpleNamespace(slot_id=0)}
    token = SimpleNamespace(flags=pkcs11.TokenFlag.USER_PIN_FINAL_TRY, **names)
    monkeypatch.setattr(pkcs11, "lib", lambda _: SimpleNamespace(get_tokens=lambda **_: [token], finalize=list))

    assert "one wrong PIN would lock it" in str(refusal(hsm.uri("ann")))


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a folder away")
def test_root_loads_no_module_from_a_folder_of_another_user(hsm, tmp_path):
    (tmp_path / "theirs").mkdir()
    (tmp_path / "theirs/module.so").touch()
    os.chown(tmp_path / "theirs", 54321, -1)

    assert "another user" in str(refusal(hsm.uri("ann").replace(hsm.module, str(tmp_path / "theirs/module.so"))))


def test_a_key_signs_again_once_its_token_is_back(hsm):
    key = made(hsm.uri("ann"))

    with hsm.removed():
        for _ in range(2):
            with pytest.raises(TokenError) as caught:
                key.sign(b"minutes")
            assert caught.value.code == "token.unavailable"

    key.check()


def test_a_nodes_file_has_only_the_encryption_secret_and_opens_without_the_token(hsm, tmp_path):
    file = create_key_file(tmp_path / "node.key", "node", new_node_keys(TokenUri.parse(hsm.uri())), None)
    stored = json.loads(file.path.read_text())

    with hsm.removed():
        sealed = seal_anew(file, file.open_secrets(None), b"owl")
        keys = sealed.node_keys(sealed.open_secrets(b"owl"))

    assert (set(stored["secrets"]), set(stored["tokens"])) == ({"encryption"}, {"node", "service"})
    assert PIN not in json.dumps(stored)
    for name in ("node", "service"):
        verify_signature(file.public[name], b"vote", sign(keys[name], b"vote"))
