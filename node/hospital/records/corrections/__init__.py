"""Mends stored records.

``misfiled`` corrects those that were mixed up, and ``withdrawal`` withdraws those entered in error. ``copies`` closes
the copies of a misfiled record. ``added_resources`` joins the versions of a resource that were added as two records.
``first_copies`` destroys what a move has left in the former chart, when the patient erases the moved record.
``checks`` takes a clinician's word about a scan, and ``wards`` finds the stays whose label may reach too far back.
"""
