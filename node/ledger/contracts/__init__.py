"""The ledger's rules: pure functions of state, call and block time. Every validator computes the same result.

* The rules of each subject: ``consent``, ``access``, ``emergency``, ``treatment``, ``record``, ``people``, ``study``,
  ``product``, ``members``, ``own_log``. ``rule`` declares a rule, and ``registry`` collects them.
* What several subjects look up: ``entries``, ``signers``, ``record_state``, ``protocol``.
* The decision about a read: ``access`` finds the consents, and ``policy`` decides.
"""
