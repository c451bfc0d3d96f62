"""What a hospital knows about people, and the ledger does not.

| file | job |
|---|---|
| ``patient_names`` | stores patients' names and numbers, and searches for patients |
| ``unclaimed`` | registers patients who have no key, and stores their objections |
| ``protections`` | stores which patients the EHR protects, and which were forgotten |
| ``other_files`` | stores a person's other files, which ``namesakes`` and ``links`` learn of |
| ``forgetting`` | forgets a patient, and again after a restoration or a merger |
| ``tombstone_exchange`` | gives the tombstones for that to the other members, and gets them back |
| ``key_boxes`` | keeps patients' sealed keys |
| ``staff`` | keeps and exchanges the lists of practitioners' names |
"""
