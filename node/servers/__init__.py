"""The HTTP servers: the node's own ``api``, the FHIR ``gateway``, and the ``token_socket`` between the two."""
