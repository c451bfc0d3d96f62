"""JSON views: what the HTTP interface shows of the ledger, read from the state and the blocks.

Each subject has the module of its name: ``access``, ``consent``, ``emergency``, ``members``, ``people``, ``product``,
``record``, ``study``, ``trail`` and ``treatment``. ``rendering`` has what all views use. ``index`` and
``product_index`` have the lists that the state lacks.

The others derive what the state does not store. None of them is a ledger rule.

* Who may see what: ``delegates`` for a delegate from whom something is hidden, ``roles`` for a reader's role,
  ``limits`` and ``ended_access`` for a practitioner's grants.
* ``classes`` decides once for all records that a patient's rules cannot tell apart.
* Consents: ``consent_status`` says whether one can permit anything now, and ``activations`` which charts have copies.
  ``guardian_grants`` finds those that end soon because a guardianship is over.
* Trails: ``decisions`` finds who has really decided, ``disclosure`` the permits of disclosed records, and
  ``reopenings`` the periods that may be lost.
* ``emergency_twins`` finds the two cases of an emergency whose quorum ended while it was opened.
* Studies: ``study_consents``, ``study_withdrawals``, ``study_exports`` and ``study_history``.
* ``member_removal`` counts the records that would go with a member.
"""
