"""Who a patient is, and which charts are theirs (docs/rules/identity.md).

| module | job |
|---|---|
| ``patient_index`` | runs the master patient index |
| ``discovery`` | matches charts between hospitals, by ``discovery_messages`` |
| ``undecided_choices`` | reads stored forms again with today's settings and answers |
| ``named_matches`` | tells the hospitals of a patient's charts of each other's charts |
| ``person_notices`` | tells the hospitals of her verified charts of an opt-out, a death and hidden topics |
| ``partners`` | checks the setting that names the hospitals to ask |
| ``consenting`` | remembers other hospitals' patients who have given this one a consent |
| ``matched_charts`` | tells readers of a chart's matches |
| ``person_charts`` | lists a chart and its matches at the same time |
| ``activation`` | lets a patient add a matched chart to her account by letter; ``activation_upkeep`` ends that |
| ``guardian_grounds`` | requires a legal ground of an adult's guardian, and finds those without one |
| ``partner_mrns`` | finds a chart by its patient's MRN at a partner |
| ``mrn_moves`` | moves MRNs with their records to another chart |
| ``retired_charts`` | applies a surviving chart's corrections to the charts that a merge has retired |
| ``merged_restrictions`` | takes objections and protections along to a new MRN, and ends what a merge has shared |
"""
