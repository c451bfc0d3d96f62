"""The tour of a test network: one address that shows the network, and signs people in as test persons.

It is a process of its own beside the nodes. A hospital's node has none of it.

``process``   starts and stops that process; the commands need nothing else
``server``    its web servers on loopback: the tour's page, and a proxy ("door") for each person with a key
``state``     what it has done so far, and the thread that does the next thing
``cast``      the test people, and how they reach their hospitals
``steps``     what the buttons do
``week``      what the people do when the page is first opened, with ``chart`` and ``ward_log`` for their data
``web``       the page

``request`` has the patient's request to her hospital, and the officer's answer.
"""
