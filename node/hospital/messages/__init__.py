"""Messages between patients and a hospital: requests with their answers, and notices (docs/spec/messages.md).

| file | job |
|---|---|
| ``store`` | keeps a hospital's messages, and knows who may see each |
| ``exchange`` | takes patients' requests and shows them their messages, also through another member's node |
| ``announcements`` | tells each reader's own hospital that messages wait here, which then sends an e-mail |
| ``watermarks`` | detects that such a hospital has lost announcements |
| ``notices`` | writes the notices that need no officer: recalls, and charts that may be a patient's |
| ``recall_lookup``, ``withdrawn_corrections`` | tell a chart of implants, recalls, and disputes that have ended |
| ``product_mentions`` | tells whether a record names a recalled product |
| ``wiring`` | connects them |
"""
