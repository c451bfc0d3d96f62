from pathlib import Path

import pytest

from node.hospital.vault.errors import VaultUnreachableError
from node.runtime.vaults import open_bucket
from node.settings.config import BucketSettings, Config, ConfigError, parse_config
from node.settings.home import Home
from tests.support.object_store import ACCESS_KEY_ID, CREDENTIALS, SECRET_ACCESS_KEY

FROM_ENVIRONMENT = {"AWS_ACCESS_KEY_ID": ACCESS_KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET_ACCESS_KEY}


def config(credentials: str = "") -> Config:
    bucket = BucketSettings(url="s3://records/north", endpoint="http://127.0.0.1:9", credentials=credentials)
    return Config(name="north", listen=("/ip4/127.0.0.1/tcp/4101",), vault=bucket)


def write_credentials(folder: Path, text: str, mode: int = 0o600) -> None:
    (folder / "vault.toml").write_text(text)
    (folder / "vault.toml").chmod(mode)


def test_a_bucket_is_opened_with_credentials_from_a_private_file_or_the_environment(tmp_path: Path) -> None:
    write_credentials(tmp_path, CREDENTIALS)

    open_bucket(Home(tmp_path), config("vault.toml").vault, {})
    open_bucket(Home(tmp_path), config().vault, FROM_ENVIRONMENT)

    assert [path.name for path in tmp_path.iterdir()] == ["vault.toml"], "nothing is written before it is used"


@pytest.mark.parametrize(
    ("text", "mode", "why"),
    [
        (CREDENTIALS, 0o644, "mode 0600"),
        (CREDENTIALS.replace('"', ""), 0o600, "not a TOML file"),
        (CREDENTIALS.replace("secret_access_key", "secret"), 0o600, "secret_access_key"),
    ],
)
def test_credentials_that_cannot_be_used_are_refused_without_being_shown(
    tmp_path: Path, text: str, mode: int, why: str
) -> None:
    write_credentials(tmp_path, text, mode)

    with pytest.raises(ConfigError, match=why) as refused:
        open_bucket(Home(tmp_path), config("vault.toml").vault, {})

    assert refused.value.field == "vault.credentials"
    assert SECRET_ACCESS_KEY not in str(refused.value)
    assert refused.value.__cause__ is None


def test_a_file_of_credentials_that_is_being_renewed_makes_the_vault_wait(tmp_path: Path) -> None:
    write_credentials(tmp_path, CREDENTIALS)
    settings = config("vault.toml").vault
    assert isinstance(settings, BucketSettings)
    bucket = open_bucket(Home(tmp_path), settings, {})
    write_credentials(tmp_path, "")

    with pytest.raises(VaultUnreachableError, match="is not a TOML file"):
        bucket._versions.remove("record/")


def test_missing_credentials_are_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="AWS_SECRET_ACCESS_KEY") as no_secret:
        open_bucket(Home(tmp_path), config().vault, {"AWS_ACCESS_KEY_ID": ACCESS_KEY_ID})
    with pytest.raises(ConfigError, match="No such file"):
        open_bucket(Home(tmp_path), config("vault.toml").vault, {})

    assert ACCESS_KEY_ID not in str(no_secret.value)


@pytest.mark.parametrize("url", ["s3://id:secret@records/north", "https://records", "s3://records/../other", "s3://r"])
def test_an_address_of_another_form_is_refused_by_the_settings_without_being_shown(url: str) -> None:
    text = f'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n[vault]\nurl = "{url}"\n'

    with pytest.raises(ConfigError) as refused:
        parse_config(text.encode(), {})

    assert refused.value.field == "vault.url"
    assert "secret" not in str(refused.value)
