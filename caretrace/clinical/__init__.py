"""Clinical codes, and the form of a study's extracts. Custodians write extracts, and the client reads them.

``codes``, ``code_names`` and ``interpretations`` have the codes. ``extracts`` has the form of an extract, and
``encrypted_extracts`` how it travels to the researcher.
"""
