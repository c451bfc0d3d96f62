"""A backup key under a passphrase, with scrypt's work factor 10. A new key takes seconds to encrypt and to decrypt."""

CHEAP_PASSPHRASE = b"of backups"
CHEAP_RECIPIENT = "age1d55x24pmkmpccduxuxe7um7l3365jaccyg9kcsz9y2hxq30uw9pqzt7tv6"
CHEAP_KEY_BASE64 = """\
YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IHNjcnlwdCBQeWE4QWJES1NUM0tvQzZy
M1FhbGZnIDEwCjBRWHBwdHIrSU04Tm1lbDJCMXI1cjBRNk1tbm1wTU1rd2xuS1VE
ZENXK28KLS0tIEpLZURzakx4Y3VIY3RzMm9rWmtWeGtVL0pOdzcvK1hUdUZmSnVm
UytpK1EKvJkEo+8du8+zJ5iQd7yL4K1DZo5Eso5QJJ8KZlV+xhkwtqxiqy8GDPpn
isKktj4r2ZSDfMtEIxl1APSUrGXmi3keQEojK7EuoK8/U5hM0r4oF/3M4OYldGIv
WcKARVipNpsaJ/FYM1yY0Gc=
"""
