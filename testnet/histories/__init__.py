"""Invented medical histories with a known true chart, written as hospitals send them.

``model``      what a history is, and its true chart
``codes``      the medicines, tests and diagnoses that histories use
``generator``  invents a history from a seed
``rosa``       a fixed history, in which a stay changes the anticoagulant
``hl7``, ``ccda``, ``fhir``   write a history. They follow the standards, and share no code with the node's converters
"""
