"""Mends stored records.

``misfiled`` corrects those that were mixed up, and ``withdrawal`` withdraws those entered in error. ``stored_letters``
gives older letters the labels that they get today.
"""
