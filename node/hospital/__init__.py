"""What one member keeps and does off the ledger: encrypted records, its patient index, EHR connector and access log.

Nothing here takes part in consensus or knows the HTTP framework. ``services`` hands these components to the servers.
"""
