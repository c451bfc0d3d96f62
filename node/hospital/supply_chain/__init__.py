"""The supply chain: what a member knows about products, its goods and its partners beyond the ledger.

| file | job |
|---|---|
| ``parts`` | creates and connects all parts; start here |
| ``operations`` | makes, packs, ships and receives goods, and corrects mistakes |
| ``dispensing`` | acts on single packs: dispenses them, takes them back, quarantines and recalls them |
| ``implants`` | follows devices in patients, so that recalls find them |
| ``lot_stock`` | chooses packs for goods that have only a lot |
| ``verification`` | chooses a pack's verdict, and tells where it came from |
| ``inventory`` | lists stock, shipments, recalls and quarantines |
| ``arrivals`` | lists what a pharmacy can receive and unpack |
| ``recall_work`` | lists what a pharmacy must do about recalls, and notes what is done |
| ``sending`` | submits calls to the ledger through another member, so that they do not reveal the holder |
| ``deliveries`` | sends messages to other members: about shipments, and reports about recalls |
| ``recalls`` | writes those reports, and answers each recall once |
| ``stock`` | stores keys, labels and terms, and finds the goods that this member holds |
| ``serials`` | stores and fetches the lists of serial numbers |
| ``epcis`` | reads and stores the events of trading partners |

The sentences and the advice for a verdict are in ``cli/commands/product``, and for the pages in ``node/web/words``.
"""
