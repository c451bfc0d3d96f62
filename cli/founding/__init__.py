"""Founds a network, or admits a hospital to one. ``found``, ``join`` and ``members invite`` share this.

* ``ceremony``, ``admission``: the two protocols. ``meeting`` has their messages, and ``invitation`` starts them.
* ``spoken_words``: the short authentication string that people compare by telephone.
* ``draft``: the genesis file while founders sign it.
* ``new_member``, ``first_start``, ``first_vote``: create a home, start its node, and vote on sharing.
"""
