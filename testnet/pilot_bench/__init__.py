"""The cases of ``caretrace bench`` that run on the reference pilot.

``cases``          runs them, and describes their results
``ward``           North's patients and their results, and South's physicians
``matched``        three matched charts at once
``waiting``        the wait for one matched chart, on the pages and by FHIR
``peak``           the mixed load of a peak hour
``history_check``  judges what the clients of that load have seen
"""
