"""The steps that ``planner`` runs for one original. They share a ``workspace``, and block on the disk.

* ``naming`` finds the stored facts that the original concerns, and ``topics`` the labels that cover them all.
  ``wards`` finds those that only the time on a ward has.
  ``reread`` keeps a restriction on a fact whose text an earlier release has misread.
* ``statements`` enters what it says into each fact's history. ``lists``, ``orders``, ``addenda`` and ``reports`` do
  that for lists, medication orders, addenda and partial reports.
* ``visits`` and ``cancelled_orders`` pass a cancellation on. ``replacements`` and ``superseded`` handle replaced
  documents. ``twin_corrections`` lets a copy follow the record that it repeats.
* ``other_times`` and ``repeated_messages`` mark the results that may no longer stand.
* ``consequences`` plans what follows from the statement that counts, and ``restating`` adds what other originals say.
* ``hand_corrections`` tells how long a person's correction of a derived record stands.
* ``deliveries`` builds the FHIR record. ``excerpts`` and ``fhir_allergies`` decide on excerpts and redacted copies.
"""
