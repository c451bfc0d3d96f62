"""The smart contracts: pure functions of state, transaction and block time, with one result at every validator.

* The rules of each subject: ``consent``, ``access``, ``emergency``, ``treatment``, ``record``, ``people``, ``study``,
  ``study_export``, ``product``, ``members``, ``log_checkpoints``.
* ``rule`` declares a rule, and ``registry`` collects them.
* State that several subjects look up: ``entries``, ``signers``, ``record_state``, ``protocol``.
* Access decisions: ``access_decisions`` finds the consents that apply, and ``policy`` evaluates them.
"""
