"""EPCIS 2.0: the events that trading partners send each other about products, and their acts on the ledger.

| file | job |
|---|---|
| ``model`` | defines events as GS1 does: structure, words, rules, and the hash that identifies one |
| ``document`` | reads a file in JSON or XML into events |
| ``capture`` | takes the events of a document one by one; start here |
| ``comparison`` | reads what an event says about goods, and compares that with the ledger |
| ``operations`` | submits the missing calls, and follows packs that were made from others |
| ``quantities`` | chooses packs for events that name a lot and a number, and tells whose act such an event is |
| ``store`` | keeps each event under its hash, and answers queries |
"""
