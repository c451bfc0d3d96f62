"""The steps that ``planner`` runs for one original. They share a ``workspace``, and block on the disk."""
