"""API operations on members, their proposals, and evidence against them."""

from msgspec import Struct

from caretrace.answers import members as answers
from caretrace.operations.operation import NoQuestion, Operation, Pages


class OneMember(Struct, frozen=True):
    """The name of a current or removed member."""

    name: str


class OneProposal(Struct, frozen=True):
    """The whole id of a proposal."""

    proposal: str


class OneEvidence(Struct, frozen=True):
    """The whole id of a piece of evidence."""

    evidence: str


MEMBERS = Operation("GET /v1/members", NoQuestion, answers.MemberPage, Pages("members", "after"))
MEMBER = Operation("GET /v1/members/{name}", OneMember, answers.Member)
REMOVAL_EFFECT = Operation("GET /v1/members/{name}/removal", OneMember, answers.RemovalEffect)
PROPOSALS = Operation("GET /v1/proposals", NoQuestion, answers.ProposalPage, Pages("proposals"))
EVIDENCE = Operation("GET /v1/evidence", NoQuestion, answers.EvidencePage, Pages("evidence"))
PROPOSAL = Operation("GET /v1/proposals/{proposal}", OneProposal, answers.Proposal)
PIECE_OF_EVIDENCE = Operation("GET /v1/evidence/{evidence}", OneEvidence, answers.Evidence)
