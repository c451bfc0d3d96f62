"""The JSON responses ("answers") of a node's HTTP API, as structs: one module for each subject.

The node returns them, ``/openapi.json`` describes them, and the client decodes them. Decoding skips the fields of newer
nodes, and a new field needs a default. Enumerations such as a ``status`` are ``str``, because newer
nodes may know more values. ``fields.py`` has the types that all modules share.

A field can be without a value in three ways:

* ``UNSET`` (an ``Omittable`` field): the JSON lacks the field. It does not apply here, the caller does not get it, or
  the node is too old for it. Many flags and lists are also left out while they are false or empty.
* ``None``: the JSON has ``null``. There is no such thing, or not yet, or the node does not know it.
* ``""``: a text that is always sent has nothing to say.

All three count as false. Where one of them means more, its class says so.

Class and field names are part of the API. In them, a patient's "file" is a chart, a patient's "number" an MRN, a "look"
an access event, a "line" a log entry, a "seal" a checkpoint of the access log, and a "call" a transaction. "Sealed"
bytes are encrypted, and a ``height`` is the number of a block.
"""
