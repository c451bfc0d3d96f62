"""EPCIS 2.0: the events that trading partners send each other about products, and their effects on the ledger.

| file | job |
|---|---|
| ``model`` | defines events as GS1 does: structure, vocabulary, rules, and the hash that identifies one |
| ``document`` | reads a file in JSON or XML into events |
| ``capture`` | captures the events of a document one by one; start here |
| ``parsing`` | reads what an event says about goods |
| ``comparison`` | compares that with the ledger |
| ``operations`` | submits the missing transactions |
| ``transformations`` | tracks packs that were made from others, and propagates recalls to them |
| ``quantities`` | executes events that name a lot and a quantity instead of serial numbers |
| ``store`` | keeps each event under its hash, and answers queries |
"""
