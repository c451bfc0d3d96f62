"""A hospital's FHIR server: a separate program in front of the node, without keys.

``app`` checks each request against the table in ``supported``, and passes it to the file of its subject: ``access``
reads and searches records, and ``record`` stores them. ``requests`` has what these files share, and ``token_socket``
asks the node.
"""
