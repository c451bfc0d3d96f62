"""Names the patients in a terminal's lists of goods, so that staff can find whom a recall concerns."""

from collections.abc import Iterable

from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.patient_names import PATIENTS_MAX, SHOW_NAMES, PatientsToName
from cli.layout import format_mrn


def fetch_patient_labels(session: Session, dids: Iterable[str]) -> dict[str, str]:
    """Return for each DID the wallet's name, else the MRN, else the short DID.

    Commands accept an MRN for a patient. The name is left to ``patient find``, which the node logs.
    """
    labels = {did: session.wallet.shown(did) for did in dids}
    unnamed = [did for did in labels if did not in session.wallet.names_by_did]
    for start in range(0, len(unnamed), PATIENTS_MAX):
        request = PatientsToName(tuple(unnamed[start : start + PATIENTS_MAX]))
        try:
            found, _ = call_operation(session, SHOW_NAMES, request)
        except CareTraceError:
            break  # The list of a recall must not fail for lack of MRNs.
        for each in found.patients:
            if each.patient and each.number:
                labels[each.patient] = f"MRN {format_mrn(each.number)}"
    return labels
