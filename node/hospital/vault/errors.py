"""The errors of the vault and of the custody store."""


class VaultError(Exception):
    """The vault cannot carry out a request. ``is_of_files``: the place of the large records has failed."""

    code = "vault.failed"
    is_of_files = False


class BlobNotFoundError(VaultError):
    """This vault does not hold that ciphertext or key."""

    code = "vault.not_found"


class BlobDamagedError(VaultError):
    """The vault returned other bytes than were written."""

    code = "vault.damaged"


class VaultFullError(VaultError):
    """The disk or its quota is full. Nothing of the new file is stored."""

    code = "vault.full"


class NoSecondPlaceError(VaultFullError):
    """A new node makes no backups, so it takes no patient data. As with a full disk, nothing is stored."""

    code = "vault.no_second_place"

    def __init__(self) -> None:
        # An HL7 acknowledgement has room for 80 characters.
        super().__init__("no patient data without backups: caretrace setup backup")


class VaultUnreachableError(VaultError):
    """The vault's disk or object store does not answer, or refuses this node. The stored data is not lost."""

    code = "vault.unreachable"


class ObjectVersionRetainedError(VaultUnreachableError):
    """The bucket does not delete an old version. Otherwise the vault works."""

    code = "vault.keeps"


class DiskMissingError(VaultUnreachableError):
    """The disk of a folder is not mounted. Do not write there, and do not sign anything about its content."""


class StoreMismatchError(DiskMissingError):
    """Database, key file and bucket do not belong together. This counts as a missing disk."""


class StoreOutdatedError(StoreMismatchError):
    """The database is missing, or it or the key file is an old copy. A backup can repair that."""


class DatabaseDamagedError(VaultUnreachableError):
    """The database of the store is damaged, and was not rebuilt yet."""


class RowDamagedError(VaultError):
    """A row of the store cannot be decrypted with its key."""

    code = "vault.damaged"


class DataKeyDamagedError(VaultError):
    """A stored key cannot be unwrapped with this member's encryption key."""

    code = "vault.key_damaged"
