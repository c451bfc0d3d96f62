"""What every feature of a member's node uses.

| file | job |
|---|---|
| ``context`` | the parts of a node that its features share |
| ``custodian`` | holds the member's keys, and signs its calls |
| ``followers`` | runs the work that follows the ledger |
| ``owed_calls`` | signs calls again until they are committed |
| ``patient_follower`` | a follower that stores its patients, and reads missed blocks again |
| ``peer_service`` | declares a request between members |
| ``threads`` | runs calls that block |
| ``together`` | combines requests that arrive at the same time |
"""
