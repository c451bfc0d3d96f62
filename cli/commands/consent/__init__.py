"""``caretrace consent``: a patient's consent directives.

``consent`` has the command group, ``research`` the research rule, and ``follow`` resumes consents after a practitioner
has changed hospital. ``keep`` makes a delegate's consent the patient's own.
``recipients`` reports on all consents to one person, and ``study_warnings`` on research choices that override each
other.
"""
