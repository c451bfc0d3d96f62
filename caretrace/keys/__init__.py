"""Keys and encryption, for nodes and clients.

``did`` makes identifiers from keys. ``keyfile`` and ``private_file`` store secret keys. ``encryption`` encrypts records
and wraps their data keys, and ``request_text`` encrypts messages between patients and hospitals. ``certificates``,
``certificate_check``, ``client_certificates``, ``self_signed``, ``server_certificate`` and ``tls_client`` handle X.509
for TLS.
``hardware_token`` signs with keys that stay in a PKCS#11 token. ``file_names`` encrypts a record's file name.
"""
