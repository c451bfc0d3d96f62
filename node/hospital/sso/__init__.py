"""Single sign-on: the node acts for users who have signed in at the hospital's OpenID provider.

``tokens`` checks users' tokens by the rules of ``presets``, with the keys of ``provider``. ``service_clients`` has the
tokens of OAuth clients, and ``openid_client`` signs users in for the pages. ``schemas`` describes the token socket's
requests, and ``socket_folder`` checks its folder.

``users`` holds users' keys, signs with them, and writes the login journals. ``recognition`` links a person's accounts.
``access``, ``consent`` and ``emergency`` carry out their requests. ``account_schemes`` notices a new provider.
``staff_roles`` has the registration desk and the privacy officers. ``confirmations`` tells
the ledger which records were received.

``batch_reads`` reads records in one step. ``search_candidates`` lists what a search must decrypt in one chart, and
``person_search`` in all charts of a person. ``lapsed_visits`` explains a refusal after a discharge.
``disclosures`` is the reader's side of a disclosure, ``demographics`` tells a clinician who a patient is, and
``read_alarm`` reports somebody who reads too many charts.
"""
