"""``caretrace patient``: patients, their charts, and who acts for them.

``patient`` has the command group. ``names`` handles demographics and MRNs, ``unclaimed`` patients without a key,
``recover`` lost keys, and ``chart_holds`` freezes. ``export`` and ``close`` act on a whole chart.
``activate`` adds a chart at another hospital to an account, and ``worklist`` has the registration desk's tasks.
``delegated`` ends a delegate's consents with the delegation.
"""
