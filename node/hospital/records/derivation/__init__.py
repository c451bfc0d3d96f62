"""Keeps the records that are derived from C-CDA and HL7 v2 in step with their originals (docs/rules/conversion.md).

Begin with ``converter``. It carries out the ``plan`` that ``planner`` makes for one original, with the help of
``cache``. ``first_reports`` tells which waiting messages may share a block.

* Content: ``list_status``, ``order_status`` and ``restatements`` add what other originals say of a fact.
* Labels: ``fact_labels`` has those of a fact's context, and ``later_labels`` those that it got afterwards.
  ``label_origins`` tells which are only guessed, and ``allergy_labels`` which an allergy no longer needs.
* ``pending_allergies`` finds the allergies that a label hides until their conversion.
* ``retractor`` applies what a message takes back although it must not be stored.
* ``upgrade`` goes through the stored records after a change of the release or the settings. ``stored_labels`` finds
  those that lack a label, and ``misread`` the messages of which an earlier release has lost text.
  ``unread_documents`` finds the documents of which one has left out parts.
  ``overwritten`` brings back the corrections that one has replaced, and ``stored_links`` removes links into the EHR.
"""
