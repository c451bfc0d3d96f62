"""The Unix socket through which the gateway acts for users who have signed in at the hospital.

``authentication`` admits each request as its route declares, and ``routes`` passes it to ``node.hospital.sso``.
"""
