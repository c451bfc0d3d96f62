"""Clinical codes, and the form of a study's extracts. Custodians write extracts, and the client reads them."""
