"""The smart contracts: pure functions of state, transaction and block time, with one result at every validator.

* The rules of each subject: ``consent``, ``access``, ``emergency``, ``treatment``, ``record``, ``people``, ``study``,
  ``study_export``, ``product``, ``members``, ``log_checkpoints``, ``disclosure``, ``outage``.
* ``rule`` declares a rule, and ``registry`` collects them.
* State that several subjects look up: ``entries``, ``signers``, ``record_state``, ``protocol``,
  ``former_dids``, ``grant_terms``, ``study_versions``, ``export_list``.
* Access decisions: ``access_decisions`` finds the consents that apply, and ``policy`` evaluates them.
  ``standing_denials`` finds the exceptions that bind declared treatments, and ``record_classes`` decides once for
  records that no rule can tell apart.
"""
