"""Where a member stores ciphertexts and their keys.

| file | job |
|---|---|
| ``vault`` | stores ciphertexts: small ones as rows, large ones as files |
| ``data_keys`` | stores the keys of records and labels, and values under names, as sealed rows |
| ``store`` | reads, writes and erases rows. ``SecretRows`` has those of one kind |
| ``store_files`` | finds and opens its database and key file, and checks that they belong together |
| ``rows`` | the format of both files |
| ``migration`` | turns the files of releases up to 0.5.0 into rows, and back |
| ``folder``, ``mounts`` | private files in a folder, and the check that its disk is mounted |
| ``bucket``, ``marked_bucket`` | files in an object store, and the check that it is the right one |
| ``small_files`` | SQLite files that are opened for one transaction |
| ``line_files`` | changes lines in files that otherwise only grow |
| ``tombstones`` | stores the encrypted notes that a member has forgotten a patient |
| ``errors`` | what all of them raise |
"""
