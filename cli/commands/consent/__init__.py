"""``caretrace consent``: a patient's consent directives.

``consent`` has the command group, ``research`` the research rule, and ``follow`` resumes consents after a practitioner
has changed hospital. ``delegated`` ends or keeps the consents of a delegate.
``recipients`` reports on all consents to one person, and ``study_warnings`` on research choices that override each
other.
"""
