"""What a client asks a node about treatments."""

from caretrace.answers.treatment import Treatments
from caretrace.operations.operation import OfPatient, Operation

TREATMENTS = Operation("GET /v1/treatments", OfPatient, Treatments)
