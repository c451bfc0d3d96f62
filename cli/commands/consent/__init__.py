"""``caretrace consent``: a patient's consent directives.

``consent`` has the command group, ``research`` the research rule, and ``follow`` resumes consents after a practitioner
has changed hospital.
"""
