"""Asks a hospital once what each of its own forms, flags and codes means (docs/rules/ehr.md#questions-about-codes).

The node guesses until then. A *question* is about one code, however many patients have it. Questions are derived from
what is stored about patients; only answers are stored (``people.code_answers``). An entry in ``config.toml`` ends the
question, and wins over its answer.

| module | job |
|---|---|
| ``rules`` | says which answers a question has, and what each would do to its patients. It is pure |
| ``service`` | finds the questions, and stores and applies an answer |
"""
