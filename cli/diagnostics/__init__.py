"""Parts of ``caretrace doctor``, whose own file checks the machine.

* ``finding``: the result of a check.
* ``purpose``: checks that records arrive, are shared, and are backed up.
* ``bundle``: the support bundle. ``redaction`` removes all values from its messages.
"""
