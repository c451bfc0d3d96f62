"""Invented entries of C-CDA documents, and their parts."""

from tests.support.clinical_files import cda_code

UDI = "(01)04012345000016(11)160330(10)A17(21)S42"
LEFT_ARM = (
    '<targetSiteCode code="53120007" displayName="Upper limb"><qualifier><name code="272741003"/>'
    f"{cda_code('Left', 'value')}</qualifier></targetSiteCode>"
)


def related(statement, relation="SUBJ"):
    return f'<entryRelationship typeCode="{relation}">{statement}</entryRelationship>'


def related_observation(name, more, attributes=""):
    return related(f'<observation moodCode="EVN" {attributes}>{cda_code(name)}{more}</observation>', "REFR")


def cda_problem(name, more="", own_id="p"):
    identifier = f'<id root="{own_id}"/>' if own_id else ""
    problem = f'<observation moodCode="EVN">{identifier}{cda_code(name, "value")}{more}</observation>'
    return f'<act moodCode="EVN">{related(problem)}</act>'


def cda_procedure(name, more="", attributes='moodCode="EVN"'):
    return f'<procedure {attributes}><id root="c"/>{cda_code(name)}<statusCode code="completed"/>{more}</procedure>'


def cda_product(name, udi=""):
    identifier = f'<id root="2.16.840.1.113883.3.3719" extension="{udi}"/>' if udi else ""
    role = f"<participantRole>{identifier}<playingDevice>{cda_code(name)}</playingDevice></participantRole>"
    return f'<participant typeCode="DEV">{role}</participant>'
