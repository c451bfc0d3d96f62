"""The one way in for what a sender says about a patient herself (docs/rules/identity.md).

An *entrance* is the HL7 v2 feed, the EHR's FHIR server, a Bulk Data export, the gateway, or a file. It hands
``service`` its *statements* and their *source*. ``rules`` decides what each statement does, and ``service`` applies
that. So a refusal or a protection has the same effect by each entrance of the same standing.

The feed and the EHR hand in a person's demographics whole, as a *report*. If it counts, the patient index
(``node.hospital.people.mpi``) stores it, or holds the MRN if it is about another person.

Three things are ordered where they are stored, because none is settled when it arrives: what a hold collects about
the other person (``mpi``), the deaths under merged MRNs (``deaths``), and her choices on one form (``opt_out_rules``).
The desk, an undone merge, or a withdrawn permission decides later which of them count.

| module | job |
|---|---|
| ``model`` | has the statements, their sources, and the decisions |
| ``rules`` | decides what a statement does. It is pure |
| ``store`` | remembers what files have said, and what waits for the desk |
| ``service`` | loads what is known, asks ``rules``, and applies the decision |
"""
