"""E-mail for patients who want to know when something happens to their records or their key.

``mailer`` decides who is told what and when. ``messages`` has the texts, and sends them by SMTP.
"""
