"""The supply chain: what a member knows about products, its goods and its partners beyond the ledger.

A maker *commissions* packs by putting them on the ledger, as a *series* of one lot. A *unit* is a pack as the ledger
names it: its series and its number in it. A *holding* is loose stock, a container or a shipment
(``contracts.product``). A recall's ``level`` is its class, from 1 (the most serious) to 3.

| file | job |
|---|---|
| ``wiring`` | creates and connects all components; start here |
| ``operations`` | commissions, packs, ships and receives goods, and corrects mistakes |
| ``dispensing`` | acts on single packs: dispenses them, takes them back, quarantines and recalls them |
| ``recipients``, ``recipient_store`` | the one record of who got an item |
| ``off_ledger`` | records recipients without a transaction: of unverified packs, of a ward's goods, and past ones |
| ``late_dispensings`` | takes such a pack out of the ledger's stock, also after an outage |
| ``labels`` | reads product numbers, and compares lots |
| ``opened_packs`` | records the patients who got parts of one pack |
| ``implants``, ``implant_sharing`` | lists implants and decides who is named, and tells them to other hospitals |
| ``implant_corrections``, ``implant_readers`` | corrects an implant's entry, and decides which nurses see it |
| ``recall_entry``, ``local_recalls`` | enters and stores the published recalls of manufacturers that are no members |
| ``recall_finder``, ``recall_rules`` | finds the recalls of a lot, and decides whether they name an item |
| ``recall_plan`` | works out which packs a recall on the ledger names, also for its preview |
| ``lot_stock`` | chooses packs for goods that have only a lot |
| ``verification`` | verifies a pack |
| ``suspect_packs`` | reports a pack that may be a fake to its manufacturer and the regulators |
| ``tracing``, ``sales`` | traces a pack's chain of custody, and finds to whom this member has sold packs |
| ``regulator_trace`` | asks all members for a pack's shipments as a regulator, and checks their answers |
| ``inventory`` | lists stock, shipments, recalls and quarantines |
| ``arrivals`` | lists what a pharmacy can receive and unpack |
| ``recall_work``, ``recall_notes`` | lists what a pharmacy must do about recalls, and stores its notes on that |
| ``recall_contacts`` | decides whether a patient or a ward must be contacted again |
| ``sending`` | submits transactions to the ledger through another member, so that they do not reveal the holder |
| ``deliveries`` | sends messages to other members: about shipments, and reports about recalls |
| ``recalls`` | writes those reports, and handles each recall once |
| ``packaging``, ``packaging_recalls`` | finds what is in a case with its own GTIN, and extends recalls to it |
| ``stock`` | finds the goods that this member holds |
| ``stock_store`` | stores keys, labels and terms |
| ``shipment_terms`` | the terms of a shipment, and their commitment |
| ``serials`` | stores and fetches the lists of serial numbers |
| ``lost_goods``, ``lost_arrivals`` | recovers the commissioned and the received packs that a restored backup lacks |
| ``epcis`` | reads and stores the events of trading partners |

The sentences and the advice for a verdict are in ``cli/commands/product``, and for the pages in ``node/web/words``.
"""
