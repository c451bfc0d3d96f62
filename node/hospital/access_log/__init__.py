"""A hospital's own access log: lines that stay at the hospital, and their hourly seals (docs/spec/access-log.md).

| file | job |
|---|---|
| ``lines`` | defines a line, and how lines are hashed, proved and listed |
| ``formats`` | reads the files that a hospital's systems export: events, and the officer's tables |
| ``audit_events`` | reads one FHIR AuditEvent or ATNA message |
| ``intake`` | turns events into lines |
| ``files`` | opens the SQLite files, and converts those of release 0.5.0 |
| ``cipher`` | encrypts their texts |
| ``patients`` | keeps the patients' ids and secrets in the custody store |
| ``store`` | keeps the lines and the officer's tables in SQLite |
| ``deliveries`` | knows the imported files and the delivered days, and marks lines as mistaken |
| ``expiry`` | deletes old months |
| ``seals`` | puts the roots of the lines on the ledger, and shows patients their lines with proofs |
| ``officer`` | answers the privacy officer's questions, and signs their reviews |
| ``officer_rules`` | decides which accesses are unusual, and has the messages that the officer's commands send |
| ``cases`` | groups the looks of a period into cases, by comparing them with peers and with chance |
| ``case_lists`` | keeps the newest lists of cases in memory |
| ``days`` | knows the hospital's local days |
| ``login_journal`` | seals and reads who has logged in, and who had a call signed for an office |
"""
