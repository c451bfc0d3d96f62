"""Endpoints of hospitals' access logs. Their clients sign passes, or check entries against checkpoints."""

from caretrace.operations.operation import Endpoint

REPEATED_OPENINGS = Endpoint("GET /v1/audit/patients/{did}/log")
LOOKS = Endpoint("GET /v1/looks")
SEALED_LOOKS = Endpoint("GET /v1/looks/seals")
PROOF_OF_LOOK = Endpoint("GET /v1/looks/proof")
VERIFY_LOG = Endpoint("POST /v1/log/verify")
OFFICERS_LOOKS = Endpoint("GET /v1/officer/looks")
STORE_TABLES = Endpoint("POST /v1/officer/tables")
