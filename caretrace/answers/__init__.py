"""The JSON responses ("answers") of a node's HTTP API, as structs: one module for each subject.

The node returns them, ``/openapi.json`` describes them, and the client decodes them. Decoding skips the fields of newer
nodes, and fields that older nodes lack have defaults. Enumerations such as a ``status`` are ``str``, because newer
nodes may know more values. ``fields.py`` has the types that all modules share.

Class and field names are part of the API. In them, a patient's "file" is a chart, a patient's "number" an MRN, a "look"
an access event, a "line" a log entry, a "seal" a checkpoint of the access log, and a "call" a transaction.
"""
